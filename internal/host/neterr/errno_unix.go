//go:build !windows

package neterr

import "syscall"

// Errno returns an error that matches errno, and on Windows also Winsock's code for it.
func Errno(errno syscall.Errno) error { return errno }
