package neterr

import (
	"syscall"

	"golang.org/x/sys/windows"
)

// Errno returns an error that matches errno, and also Winsock's code for it. Portable programs
// test for syscall.ECONNREFUSED, which Windows never returns. Others test for WSAECONNREFUSED.
func Errno(errno syscall.Errno) error { return winsockError{errno} }

var winsockCodes = map[syscall.Errno]syscall.Errno{
	syscall.EADDRINUSE:    windows.WSAEADDRINUSE,
	syscall.EADDRNOTAVAIL: windows.WSAEADDRNOTAVAIL,
	syscall.ECONNREFUSED:  windows.WSAECONNREFUSED,
	syscall.ECONNRESET:    windows.WSAECONNRESET,
	syscall.EHOSTUNREACH:  windows.WSAEHOSTUNREACH,
	syscall.EMSGSIZE:      windows.WSAEMSGSIZE,
	syscall.ENETDOWN:      windows.WSAENETDOWN,
	syscall.ENETUNREACH:   windows.WSAENETUNREACH,
	syscall.ENOTCONN:      windows.WSAENOTCONN,
	syscall.EPIPE:         windows.WSAESHUTDOWN,
	syscall.ETIMEDOUT:     windows.WSAETIMEDOUT,
}

type winsockError struct{ syscall.Errno }

func (e winsockError) Unwrap() error { return e.Errno }

func (e winsockError) Is(err error) bool {
	code, ok := winsockCodes[e.Errno]
	return ok && err == code
}
