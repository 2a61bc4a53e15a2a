package users

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

/* Making another thread execute system calls

Through seccomp the server can answer a system call, but cannot make the caller execute a different one. show.go needs
that, because only a process itself can join a user namespace. It also needs a stopped thread to patch code. So the
server traces the calling thread with ptrace(2), for the time of one call:

	show        attaches with PTRACE_SEIZE, while the thread waits for the server's answer
	interrupt   requests a stop, ends the wait with a dummy answer, and saves the registers of the stopped thread
	execute     moves the program counter back to the thread's system call instruction, loads another number and other
	            arguments, and lets the thread run to the end of that call; this step may repeat
	detach      restores the saved registers with the real result, and lets the thread go

The program must notice nothing but the result of its own call. So none of its other code runs between interrupt and
detach, not even a signal handler. The registers and the signal mask are restored, and a signal that arrives meanwhile
is delivered afterwards. The thread can be killed at any step, so no wait may depend on its survival.

A tracer normally learns of a stop from wait(2). The server cannot, because it runs in the shim, whose reaper takes all
those notifications. It polls with PTRACE_GETSIGINFO instead, which fails until the thread has stopped. */

// stopInterval is the shortest time between two checks whether a thread has stopped.
const stopInterval = 10 * time.Microsecond

// A layout has the indexes of the registers in an ABI's NT_PRSTATUS.
type layout struct {
	size           int    // of a register, in bytes
	number, result int    // of a system call
	counter        int    // the program counter
	args           [2]int // the first arguments of a system call
}

// layouts are keyed by the size of NT_PRSTATUS in bytes, which differs for each ABI.
var layouts = map[uint64]layout{
	27 * 8: {size: 8, number: 10, result: 10, counter: 16, args: [2]int{14, 13}}, // amd64
	17 * 4: {size: 4, number: 6, result: 6, counter: 12, args: [2]int{0, 1}},     // i386
	34 * 8: {size: 8, number: 8, result: 0, counter: 32, args: [2]int{0, 1}},     // arm64
	18 * 4: {size: 4, number: 7, result: 0, counter: 15, args: [2]int{0, 1}},     // ARM
}

// registers has the CPU registers of a stopped thread.
type registers struct {
	layout
	used uint64 // bytes of data that the kernel has filled
	data [512]byte
}

func registersOf(thread uint32) (r registers, err error) {
	v := unix.Iovec{Base: &r.data[0], Len: uint64(len(r.data))}
	if err := ptrace(unix.PTRACE_GETREGSET, thread, uintptr(elf.NT_PRSTATUS), &v); err != nil {
		return r, err
	}
	r.used = v.Len
	r.layout = layouts[v.Len]
	if r.size == 0 {
		return r, errors.ErrUnsupported
	}
	return r, nil
}

func (r *registers) store(thread uint32) error {
	return ptrace(unix.PTRACE_SETREGSET, thread, uintptr(elf.NT_PRSTATUS), &unix.Iovec{Base: &r.data[0], Len: r.used})
}

// low returns the lower 32 bits of a register.
func (r *registers) low(index int) uint32 { return binary.LittleEndian.Uint32(r.data[index*r.size:]) }

func (r *registers) set(index int, v uint64) {
	copy(r.data[index*r.size:], binary.LittleEndian.AppendUint64(nil, v)[:r.size])
}

// complete makes the thread continue at next, the instruction after its call, with a result.
func (r *registers) complete(next uint64, with result) {
	r.set(r.result, uint64(with.value-int64(with.errno))) // the kernel returns an error as -errno
	r.set(r.counter, next)
}

// rewind sets the registers so that the thread executes its system call instruction again, with this number and these
// first arguments. next is the address after that instruction.
func (r *registers) rewind(next uint64, number uint32, args ...uint64) {
	const cpsr, thumb = 16, 1 << 5 // ARM's status register, and its bit for Thumb mode
	isX86 := r.number == r.result  // only x86 uses one register for both
	isThumb := !isX86 && r.size == 4 && r.low(cpsr)&thumb != 0
	length := uint64(4) // of the instruction, in bytes
	if isX86 || isThumb {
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
	signal int32 // the signal that was about to be delivered, which resume passes on; 0: none
	inCall bool  // at the start or the end of a system call
}

// stopOf returns why a traced thread has stopped. It fails while the thread runs.
func stopOf(thread uint32) (stop, error) {
	var info unix.Siginfo
	switch err := ptrace(unix.PTRACE_GETSIGINFO, thread, 0, &info); {
	case err != nil, info.Code>>8 == unix.PTRACE_EVENT_STOP: // as after PTRACE_INTERRUPT
		return stop{}, err
	case info.Signo == int32(unix.SIGTRAP) && info.Code == int32(unix.SIGTRAP)|0x80: // PTRACE_O_TRACESYSGOOD sets this bit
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

// A tracee is a thread that the server has stopped at the end of a call. The goroutine that uses it must stay locked to
// the OS thread that has attached.
type tracee struct {
	*call
	stop  stop      // the latest one
	saved registers // at the end of the thread's own call
}

// interrupt ends the wait of a thread that the server has seized, and returns when the thread has stopped.
func (c *call) interrupt() (t *tracee, err error) {
	c.answered = true
	// Request the stop first. Otherwise the thread could return to its program with the dummy answer.
	if err := unix.PtraceInterrupt(int(c.PID)); err != nil {
		return nil, err
	}
	c.send(success) // detach puts the real result into the registers
	t = &tracee{call: c}
	if err := t.await(); err != nil {
		return nil, err
	}
	if t.saved, err = registersOf(c.PID); err != nil {
		_ = t.stop.resume(unix.PTRACE_DETACH, c.PID) // fails if the thread was killed
	}
	return t, err
}

// await polls for the next stop, with exponential backoff. It fails if the thread was killed.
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

// hasEnded reports whether the thread is gone or a zombie. ptrace(2) cannot tell: it returns ESRCH for a running thread
// too.
func (t *tracee) hasEnded() bool {
	tracer, _ := statusField(t.PID, "TracerPid", 10)
	_, zombie := statusField(t.PID, "Umask", 8) // a zombie has no such line
	return tracer == 0 || zombie != nil
}

// execute makes the thread execute a system call that has two arguments and returns 0 on success. It blocks the
// thread's signals meanwhile, so that no handler runs.
func (t *tracee) execute(name string, a, b uint64) error {
	number := numbers()[name][t.abi]
	mask, all := uint64(0), ^uint64(0)
	r := t.saved
	r.rewind(t.At, number, a, b)
	err := errors.Join(
		unix.PtraceSetOptions(int(t.PID), unix.PTRACE_O_TRACESYSGOOD), ptrace(unix.PTRACE_GETSIGMASK, t.PID, 8, &mask),
		ptrace(unix.PTRACE_SETSIGMASK, t.PID, 8, &all), r.store(t.PID))
	defer ptrace(unix.PTRACE_SETSIGMASK, t.PID, 8, &mask) //nolint:errcheck // fails if the thread was killed
	// PTRACE_SYSCALL stops the thread twice: at the entry of the call, and at its exit. Other stops do not count.
	for stops := 0; stops < 2 && err == nil; {
		// If the thread had stopped for a signal, that signal is blocked now, and the kernel queues it again.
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

// detach lets the thread continue with the result of its own call.
func (t *tracee) detach(with result) {
	if with.byKernel {
		// The dummy answer has ended the call, so the kernel can execute it only if the thread repeats it. On ARM and
		// arm64 that answer has also overwritten the first argument.
		t.saved.rewind(t.At, t.Number, t.Args[0])
		t.server.repeating[t.PID] = true
	} else {
		t.saved.complete(t.At, with)
	}
	_ = errors.Join(t.saved.store(t.PID), t.stop.resume(unix.PTRACE_DETACH, t.PID)) // they fail if the thread was killed
}
