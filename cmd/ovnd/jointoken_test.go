//go:build linux

package main

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
)

// A process that gets a token as an argument removes it from its arguments.
func TestNoTokenInArguments(t *testing.T) {
	cmd := exec.Command("/proc/self/exe", "up", "--join", "SWMTKN-1-secret", "192.0.2.1:2377")
	cmd.Env = append(os.Environ(), childEnv+"=arguments")
	out, err := cmd.Output()
	if err != nil || string(out) != "up --join (hidden) 192.0.2.1:2377 SWMTKN-1-secret\n" || bytes.Count(out, []byte("secret")) != 1 {
		t.Errorf("%q, %v", out, err)
	}
}
