// Package neterr has the reasons why a connection on a network fails, for dialers and for the
// proxies that report them.
package neterr

import (
	"errors"
	"syscall"
)

// Errors that a dialer wraps, besides the [syscall.Errno] of a failed connection.
var (
	ErrNoName      = errors.New("no such name")
	ErrOutside     = errors.New("the address is on no network")
	ErrUnavailable = errors.New("no backend is available")
	ErrForbidden   = errors.New("not allowed")
)

// Is reports whether err wraps errno, or on Windows the code that Winsock has for it.
func Is(err error, errno syscall.Errno) bool {
	code, ok := errors.AsType[syscall.Errno](err)
	if errors.Is(err, errno) {
		return true
	}
	return ok && errors.Is(Errno(errno), code)
}

// NoName is [ErrNoName] with the networks on which the name was looked up, such as "network my_net".
type NoName string

func (e NoName) Error() string { return ErrNoName.Error() + " on " + string(e) }

// Unwrap returns [ErrNoName].
func (NoName) Unwrap() error { return ErrNoName }

// Where returns " on " and the networks of a [NoName] that err wraps, or "".
func Where(err error) string {
	if networks, ok := errors.AsType[NoName](err); ok {
		return " on " + string(networks)
	}
	return ""
}

// Denied means that a rule has refused a connection. Its text names the rule. It wraps [ErrForbidden] and the system's
// "connection refused".
type Denied string

func (e Denied) Error() string { return "connection refused: " + string(e) }

// Unwrap returns the errors that e wraps.
func (Denied) Unwrap() []error {
	return []error{ErrForbidden, syscall.ECONNREFUSED, Errno(syscall.ECONNREFUSED)}
}
