package userstack

import (
	"context"
	"errors"
	"os"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// syscallError converts an error of gVisor to the error that package net returns for the same failure of a system call.
func syscallError(call string, terr tcpip.Error) error {
	err := stacklink.ToError(terr)
	switch terr.(type) {
	case *tcpip.ErrClosedForSend:
		err = syscall.EPIPE
	case *tcpip.ErrNotConnected:
		err = syscall.ENOTCONN
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = neterr.Errno(errno)
	}
	return os.NewSyscallError(call, err)
}

// ContextError returns the error of a dial whose context has ended. Like that of package net, it
// is a timeout after a deadline, and matches the context's error.
func ContextError(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return timeoutError{}
	}
	return ctx.Err()
}

type timeoutError struct{}

func (timeoutError) Error() string   { return os.ErrDeadlineExceeded.Error() }
func (timeoutError) Timeout() bool   { return true }
func (timeoutError) Temporary() bool { return true }

func (timeoutError) Is(err error) bool {
	return err == context.DeadlineExceeded || err == os.ErrDeadlineExceeded
}
