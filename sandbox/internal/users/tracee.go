package users

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// stopInterval is the time between two checks whether a thread has stopped. The shim's reaper takes the
// notifications of wait(2).
const stopInterval = 10 * time.Microsecond

// A layout has the indexes of the registers in an ABI's NT_PRSTATUS.
type layout struct {
	size                    int // of a register, in bytes
	number, result, counter int
	args                    [2]int
}

// layouts are keyed by the size of NT_PRSTATUS.
var layouts = map[uint64]layout{
	27 * 8: {size: 8, number: 10, result: 10, counter: 16, args: [2]int{14, 13}}, // amd64
	17 * 4: {size: 4, number: 6, result: 6, counter: 12, args: [2]int{0, 1}},     // i386
	34 * 8: {size: 8, number: 8, result: 0, counter: 32, args: [2]int{0, 1}},     // arm64
	18 * 4: {size: 4, number: 7, result: 0, counter: 15, args: [2]int{0, 1}},     // ARM
}

// registers are those of a stopped thread.
type registers struct {
	layout
	used uint64
	data [512]byte
}

func registersOf(thread uint32) (r registers, err error) {
	v := unix.Iovec{Base: &r.data[0], Len: uint64(len(r.data))}
	if err := ptrace(unix.PTRACE_GETREGSET, thread, uintptr(elf.NT_PRSTATUS), &v); err != nil {
		return r, err
	}
	if r.layout, r.used = layouts[v.Len], v.Len; r.size == 0 {
		return r, errors.ErrUnsupported
	}
	return r, nil
}

func (r *registers) store(thread uint32) error {
	return ptrace(unix.PTRACE_SETREGSET, thread, uintptr(elf.NT_PRSTATUS), &unix.Iovec{Base: &r.data[0], Len: r.used})
}

// low returns the lower half of a register.
func (r *registers) low(index int) uint32 { return binary.LittleEndian.Uint32(r.data[index*r.size:]) }

func (r *registers) set(index int, v uint64) {
	copy(r.data[index*r.size:], binary.LittleEndian.AppendUint64(nil, v)[:r.size])
}

// complete makes the thread continue at next, the instruction after its call, with a result.
func (r *registers) complete(next uint64, with result) {
	r.set(r.result, uint64(with.value-int64(with.errno)))
	r.set(r.counter, next)
}

// rewind makes the thread execute the instruction of its call again, for a system call with these first arguments.
func (r *registers) rewind(next uint64, number uint32, args ...uint64) {
	const cpsr, thumb = 16, 1 << 5
	length := uint64(4)
	if isX86 := r.number == r.result; isX86 || r.size == 4 && r.low(cpsr)&thumb != 0 {
		length = 2
	}
	r.set(r.counter, next-length)
	r.set(r.number, uint64(number))
	for i, a := range args {
		r.set(r.args[i], a)
	}
}

// A stop says why a traced thread has stopped.
type stop struct {
	signal int32 // the thread has to get it, unless it is 0
	inCall bool  // at the start or the end of a system call
}

// stopOf fails while the thread runs.
func stopOf(thread uint32) (stop, error) {
	var info unix.Siginfo
	switch err := ptrace(unix.PTRACE_GETSIGINFO, thread, 0, &info); {
	case err != nil, info.Code>>8 == unix.PTRACE_EVENT_STOP:
		return stop{}, err
	case info.Signo == int32(unix.SIGTRAP) && info.Code == int32(unix.SIGTRAP)|0x80:
		return stop{inCall: true}, nil
	}
	return stop{signal: info.Signo}, nil
}

// resume lets a stopped thread run, by PTRACE_SYSCALL or PTRACE_DETACH.
func (s stop) resume(request uintptr, thread uint32) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, request, uintptr(thread), 0, uintptr(s.signal), 0, 0); errno != 0 {
		return errno
	}
	return nil
}

// A tracee is a thread that the server has stopped at the end of a call. The goroutine must keep its thread.
type tracee struct {
	*call
	stop  stop
	saved registers
}

// interrupt ends the wait of a thread that the server has seized, and returns when the thread has stopped.
func (c *call) interrupt() (t *tracee, err error) {
	c.answered = true
	if err := unix.PtraceInterrupt(int(c.PID)); err != nil {
		return nil, err
	}
	c.send(success) // the registers get the real result
	t = &tracee{call: c}
	if err := t.await(); err != nil {
		return nil, err
	}
	if t.saved, err = registersOf(c.PID); err != nil {
		_ = t.stop.resume(unix.PTRACE_DETACH, c.PID) // fails if the thread was killed
	}
	return t, err
}

// await waits for the next stop. It fails if the thread was killed.
func (t *tracee) await() (err error) {
	const slowest = 10 * time.Millisecond // the container may be paused
	for pause := stopInterval; ; pause = min(pause+pause/4, slowest) {
		if t.stop, err = stopOf(t.PID); err == nil {
			return nil
		}
		if pause == slowest && t.hasEnded() {
			return unix.ESRCH
		}
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(pause))), nil) // a shorter pause does no harm
	}
}

func (t *tracee) hasEnded() bool {
	tracer, _ := statusField(t.PID, "TracerPid", 10)
	_, zombie := statusField(t.PID, "Umask", 8) // a zombie has no such line
	return tracer == 0 || zombie != nil
}

// execute makes the thread execute a system call with two arguments. No signal handler runs meanwhile.
func (t *tracee) execute(name string, a, b uint64) error {
	number := numbers()[name][t.abi]
	mask, all := uint64(0), ^uint64(0)
	r := t.saved
	r.rewind(t.At, number, a, b)
	err := errors.Join(
		unix.PtraceSetOptions(int(t.PID), unix.PTRACE_O_TRACESYSGOOD), ptrace(unix.PTRACE_GETSIGMASK, t.PID, 8, &mask),
		ptrace(unix.PTRACE_SETSIGMASK, t.PID, 8, &all), r.store(t.PID))
	defer ptrace(unix.PTRACE_SETSIGMASK, t.PID, 8, &mask) //nolint:errcheck // fails if the thread was killed
	for stops := 0; stops < 2 && err == nil; {
		// The kernel queues a signal again if it is blocked.
		if err = t.stop.resume(unix.PTRACE_SYSCALL, t.PID); err == nil {
			err = t.await()
		}
		if t.stop.inCall {
			stops++
		}
	}
	if err != nil {
		return err
	}
	if r, err = registersOf(t.PID); err == nil && r.low(r.result) != 0 {
		err = unix.Errno(-r.low(r.result))
	}
	return err
}

// detach lets the thread continue with the result of its call. For byKernel it repeats the call.
func (t *tracee) detach(with result) {
	if with.byKernel {
		t.saved.rewind(t.At, t.Number, t.Args[0])
		t.server.repeating[t.PID] = true
	} else {
		t.saved.complete(t.At, with)
	}
	_ = errors.Join(t.saved.store(t.PID), t.stop.resume(unix.PTRACE_DETACH, t.PID)) // they fail if the thread was killed
}
