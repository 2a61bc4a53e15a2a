package sys

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// A Terminal is the controlling terminal of this process. The nil *Terminal is valid
// and means that there is none.
type Terminal struct {
	FD   int
	mode unix.Termios // as found
}

// ControllingTerminal returns the controlling terminal, or nil without one.
func ControllingTerminal() *Terminal {
	// Not os.OpenFile: its poller would make the terminal non-blocking.
	fd, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	mode, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		_ = unix.Close(fd)
		return nil
	}
	return &Terminal{FD: fd, mode: *mode}
}

// Close closes the descriptor of the terminal.
func (t *Terminal) Close() {
	if t != nil {
		_ = unix.Close(t.FD)
	}
}

// Foreground returns the terminal's foreground process group. It returns 0 if the group
// is not visible in this PID namespace, and -1 without a terminal.
func (t *Terminal) Foreground() int {
	if t == nil {
		return -1
	}
	pgrp, err := unix.IoctlGetUint32(t.FD, unix.TIOCGPGRP)
	if err != nil {
		return -1
	}
	return int(pgrp)
}

// Ours reports whether this process is in the foreground.
func (t *Terminal) Ours() bool {
	return t != nil && t.Foreground() == unix.Getpgrp()
}

// Abandoned reports whether no process is left in the foreground.
func (t *Terminal) Abandoned() bool {
	pgrp := t.Foreground()
	return pgrp > 0 && errors.Is(unix.Kill(-pgrp, 0), unix.ESRCH)
}

// HungUp reports whether the process had a terminal that has been closed.
func (t *Terminal) HungUp() bool {
	if t == nil {
		return false
	}
	_, err := unix.IoctlGetTermios(t.FD, unix.TCGETS)
	return err != nil
}

// SetForeground makes a process group the terminal's foreground. It works from the
// background too.
func (t *Terminal) SetForeground(pgrp int) error {
	if t == nil {
		return unix.ENOTTY
	}
	return withoutTTOU(func() error { return unix.IoctlSetPointerInt(t.FD, unix.TIOCSPGRP, pgrp) })
}

// Restore restores the terminal's original mode after all output has been written.
func (t *Terminal) Restore() error {
	if t == nil {
		return nil
	}
	return withoutTTOU(func() error { return unix.IoctlSetTermios(t.FD, unix.TCSETSW, &t.mode) })
}

// withoutTTOU runs f with SIGTTOU blocked. Otherwise the kernel stops a background
// process that changes its terminal. Ignoring the signal instead would be inherited by
// commands.
func withoutTTOU(f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var set, old unix.Sigset_t
	set.Val[0] = 1 << (unix.SIGTTOU - 1)
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &set, &old); err != nil {
		return fmt.Errorf("block SIGTTOU: %w", err)
	}
	err := f()
	if uerr := unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil); err == nil {
		err = uerr
	}
	return err
}

// IsTerminal reports whether fd is a terminal.
func IsTerminal(fd uintptr) bool {
	_, err := unix.IoctlGetTermios(int(fd), unix.TCGETS)
	return err == nil
}

// OpenPTY creates a pseudo terminal, pty(7).
func OpenPTY() (master, slave *os.File, err error) {
	master, err = os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("make a terminal: %w", err)
	}
	if slave, err = OpenSlave(master); err != nil {
		_ = master.Close()
		return nil, nil, err
	}
	return master, slave, nil
}

// OpenSlave unlocks and opens the other side of a new pseudo terminal. See sandbox.OpenSlave.
func OpenSlave(master *os.File) (*os.File, error) {
	raw, err := master.SyscallConn()
	if err != nil {
		return nil, err
	}
	slave := -1
	cerr := raw.Control(func(fd uintptr) {
		if err = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); err != nil {
			return
		}
		n, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
		slave = int(n)
		if errno != 0 {
			err = errno
		}
	})
	if err := errors.Join(cerr, err); err != nil {
		return nil, fmt.Errorf("make a terminal: %w", err)
	}
	return os.NewFile(uintptr(slave), "terminal"), nil
}
