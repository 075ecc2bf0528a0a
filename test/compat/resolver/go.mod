module quorate/test/compat/resolver

go 1.26.0
