// Records the results of etcd's interval tree for src/state/auth/permission-tree.test.ts, which
// generates the same cases. It prints one line per tree and one digit per query. The digit is the
// sum of 2 if the tree covers the range, and 1 if it has the range's first key.
//
//	cd test/compat/stock && go run ../permission-tree/record.go >../permission-tree/results.txt
package main

import (
	"fmt"

	"go.etcd.io/etcd/pkg/v3/adt"
)

var seed uint32 = 1

// next is the generator of test/support/go-cases.ts.
func next(limit uint32) uint32 {
	seed = seed*1664525 + 1013904223
	return (seed >> 8) % limit
}

func key() string {
	letters := make([]byte, next(3)+1)
	for at := range letters {
		letters[at] = 'a' + byte(next(6))
	}
	return string(letters)
}

func interval(from, to string) adt.Interval {
	return adt.NewBytesAffineInterval([]byte(from), []byte(to))
}

func main() {
	for range 500 {
		tree := adt.NewIntervalTree()
		for range next(24) {
			from, to := key(), key()
			switch {
			case next(4) == 0:
				tree.Insert(adt.NewBytesAffinePoint([]byte(from)), nil)
			case next(12) == 0:
				tree.Insert(interval(from, ""), nil)
			case from != to:
				tree.Insert(interval(min(from, to), max(from, to)), nil)
			}
		}
		for range 40 {
			from, to := key(), key()
			if next(12) == 0 {
				to = ""
			}
			digit := 0
			if tree.Contains(interval(from, to)) {
				digit += 2
			}
			if tree.Intersects(adt.NewBytesAffinePoint([]byte(from))) {
				digit++
			}
			fmt.Print(digit)
		}
		fmt.Println()
	}
}
