package workload

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox"
)

// Programs expect that their end of a pipe blocks. This process's end must not block,
// so that closing it interrupts a read. os.Pipe sets O_NONBLOCK on both ends, so these
// functions do not use it.

// OutputPipe returns a pipe that a command writes to.
func OutputPipe() (ours, theirs *os.File, err error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, fmt.Errorf("pipe: %w", err)
	}
	return ownEnd(fds[0], fds[1])
}

// InputPipe returns a pipe that a command reads from.
func InputPipe() (theirs, ours *os.File, err error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, fmt.Errorf("pipe: %w", err)
	}
	ours, theirs, err = ownEnd(fds[1], fds[0])
	return theirs, ours, err
}

// ownEnd wraps both ends in files and makes own non-blocking.
func ownEnd(own, other int) (ours, theirs *os.File, err error) {
	if err := unix.SetNonblock(own, true); err != nil {
		return nil, nil, errors.Join(fmt.Errorf("pipe: %w", err), unix.Close(own), unix.Close(other))
	}
	return os.NewFile(uintptr(own), "pipe"), os.NewFile(uintptr(other), "pipe"), nil
}

// openPTY returns the two sides of a new pseudo terminal (pty(7)) in the /dev/pts of a
// process, so that programs there find its name. With pid 0 it is in the machine's.
func openPTY(pid int) (master, slave *os.File, err error) {
	var fd int
	if pid != 0 {
		fd, err = openPTMX(pid)
	} else {
		fd, err = unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("cannot open a terminal: /dev/ptmx: %w", err)
	}
	master = os.NewFile(uintptr(fd), "/dev/ptmx")
	if slave, err = sandbox.OpenSlave(master); err != nil {
		return nil, nil, errors.Join(err, master.Close())
	}
	return master, slave, nil
}

// openPTMX opens the /dev/ptmx of a process. Links there cannot lead to other files of the
// machine.
func openPTMX(pid int) (fd int, err error) {
	root, err := unix.Open(fmt.Sprintf("/proc/%d/root", pid), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(root) //nolint:errcheck // nothing was written
	return unix.Openat2(root, "dev/ptmx", &unix.OpenHow{
		Flags: unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC | unix.O_NONBLOCK, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
	})
}

// setSize sets the size of a terminal.
func setSize(terminal *os.File, rows, columns uint16) error {
	raw, err := terminal.SyscallConn()
	if err != nil {
		return err
	}
	var ioctlErr error
	err = raw.Control(func(fd uintptr) {
		ioctlErr = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: columns})
	})
	return errors.Join(err, ioctlErr)
}

// A terminalReader reads a command's output from the master side of its terminal. It
// returns io.EOF when the last process has closed the other side, which Linux
// reports as EIO.
type terminalReader struct{ *os.File }

func (r terminalReader) Read(p []byte) (int, error) {
	n, err := r.File.Read(p)
	if errors.Is(err, unix.EIO) {
		err = io.EOF
	}
	return n, err
}

// keptOpen ignores Close: the input of a terminal cannot be closed without its
// output.
type keptOpen struct{ io.Writer }

func (keptOpen) Close() error { return nil }
