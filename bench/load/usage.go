package main

import (
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"syscall"
)

// usage runs a command, discards its standard output, and prints its CPU time and peak RSS.
// Node.js cannot get these for a child process.
func usage(command []string) {
	child := exec.Command(command[0], command[1:]...)
	child.Stdout = io.Discard
	child.Stderr = os.Stderr
	fail(child.Run())
	state := child.ProcessState
	fail(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"cpuMs":     (state.UserTime() + state.SystemTime()).Seconds() * 1000,
		"peakBytes": state.SysUsage().(*syscall.Rusage).Maxrss * 1024,
	}))
}
