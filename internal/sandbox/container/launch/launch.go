// Package launch makes tiny programs that make a list of system calls and then
// become another program.
//
// A Go program cannot do that for some calls: unshare(CLONE_NEWUSER) demands a
// process with one thread, and a Go program has several before its first line
// runs. It also takes tens of milliseconds to start when it is large, which this
// is done for each command of a container.
//
//	l := launch.New("/usr/bin/id")
//	l.Call("new user namespace", unix.SYS_UNSHARE, unix.CLONE_NEWUSER)
//	err := l.Exec([]string{"id", "-u"}, os.Environ())
package launch

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// Addresses of a launcher's parts in memory. launch_*.s contains tableAddr.
const (
	codeAddr  = 0x400000
	tableAddr = 0x600000

	maxData = 1 << 20
)

// Result is an argument that stands for the result of the previous call.
const Result = ^uint64(1)

// Rows that are no system calls have one of these in place of its number.
const (
	endOfTable = ^uint64(0)
	forked     = ^uint64(2)
	supervised = ^uint64(3)
)

// A call is a row of the table that the code reads.
type call struct {
	Number        uint64
	Args          [6]uint64
	Message, Size uint64 // what to print if it fails
}

// A Launcher is a list of system calls, and a program to execute after them.
type Launcher struct {
	path  string
	args  []string // in place of the first argument
	calls []pendingCall
}

type pendingCall struct {
	what   string
	number uint64
	args   []any
}

// New returns a launcher that executes path. It does not search the PATH.
func New(path string) *Launcher { return &Launcher{path: path} }

// ReplaceArg0 makes the launcher execute the program with args in place of its own first
// argument.
func (l *Launcher) ReplaceArg0(args ...string) { l.args = args }

// Call adds a system call. Arguments are integers, and byte slices, whose address is
// passed. If the call fails, the program prints what as the description of the failed
// step, and exits with 126.
func (l *Launcher) Call(what string, number int, args ...any) {
	l.calls = append(l.calls, pendingCall{what, uint64(number), args})
}

// Fork makes the launcher continue in a new process, for which flags are those of clone(2).
// The old process writes the new one's ID to the descriptor fd, as 8 bytes, and exits.
func (l *Launcher) Fork(what string, flags, fd int) {
	l.Call(what, unix.SYS_CLONE, flags, 0, 0, 0, 0)
	l.calls = append(l.calls, pendingCall{what, forked, []any{fd}})
}

// Supervise makes the launcher execute the program in a child process, and stay as its
// init: it forwards signals to the child, reaps orphans, and exits with the child's status,
// or 128 + n after signal n. It must be process 1 of its PID namespace, without children,
// and terminal says whether standard input is its controlling terminal.
func (l *Launcher) Supervise(terminal bool) {
	const child = 2
	all, none := bytes.Repeat([]byte{0xff}, 8), make([]byte, 8)
	l.Call("set the name of the init", unix.SYS_PRCTL, unix.PR_SET_NAME, []byte("ovnd-init\x00"))
	l.Call("block signals", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, all, 0, len(all))
	l.Call("start a process", unix.SYS_CLONE, int(unix.SIGCHLD), 0, 0, 0, 0)
	l.calls = append(l.calls, pendingCall{"", supervised, []any{all}})
	// Signals of the terminal must reach the child only once.
	l.Call("start a process group", unix.SYS_SETPGID, 0, 0)
	if terminal {
		l.Call("take the terminal's foreground", unix.SYS_IOCTL, 0, unix.TIOCSPGRP, binary.NativeEndian.AppendUint32(nil, child))
	}
	l.Call("unblock signals", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, none, 0, len(none))
}

// Pointer is an argument for a structure that itself contains a pointer: the address of
// Data, stored at Offset of a buffer.
type Pointer struct {
	Buffer []byte
	Offset int
	Data   []byte
}

// Exec replaces this process by the launcher. It returns only if it fails.
func (l *Launcher) Exec(argv, env []string) error {
	f, err := l.File()
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("execve", unix.Exec(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), argv, env))
}

// data collects the buffers to which the calls point. They follow the table.
type data struct {
	start uint64
	bytes.Buffer
}

func (d *data) add(b []byte) (addr uint64) {
	for d.Len()%8 != 0 {
		d.WriteByte(0)
	}
	addr = d.start + uint64(d.Len())
	d.Write(b)
	return addr
}

func (d *data) argument(a any) (uint64, error) {
	switch v := a.(type) {
	case int:
		return uint64(v), nil
	case uint64:
		return v, nil
	case []byte:
		return d.add(v), nil
	case Pointer:
		b := bytes.Clone(v.Buffer)
		binary.NativeEndian.PutUint64(b[v.Offset:], d.add(v.Data))
		return d.add(b), nil
	}
	return 0, fmt.Errorf("launch: an argument of type %T", a)
}

// table returns the calls, followed by their buffers.
func (l *Launcher) table() ([]byte, error) {
	rows := make([]call, 0, len(l.calls)+1)
	d := data{start: tableAddr + uint64(len(l.calls)+1)*uint64(binary.Size(call{}))}
	add := func(what string, number uint64, args ...any) error {
		text := []byte(what + "\n")
		row := call{Number: number, Message: d.add(text), Size: uint64(len(text))}
		for i, a := range args {
			v, err := d.argument(a)
			if err != nil {
				return err
			}
			row.Args[i] = v
		}
		rows = append(rows, row)
		return nil
	}
	for _, c := range l.calls {
		if err := add("cannot "+c.what, c.number, c.args...); err != nil {
			return nil, err
		}
	}
	message := "exec " + l.path + ": it is for another kind of machine, or its interpreter is missing"
	var args []byte
	for _, a := range slices.Backward(l.args) {
		args = binary.NativeEndian.AppendUint64(args, d.add(append([]byte(a), 0)))
	}
	if err := add(message, endOfTable, append([]byte(l.path), 0), len(l.args), args); err != nil {
		return nil, err
	}
	var b bytes.Buffer
	if err := binary.Write(&b, binary.NativeEndian, rows); err != nil {
		return nil, err
	}
	b.Write(d.Bytes())
	if b.Len() > maxData {
		return nil, fmt.Errorf("launch: more than %d KiB of data", maxData>>10)
	}
	return b.Bytes(), nil
}
