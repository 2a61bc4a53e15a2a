package users

import (
	"errors"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"
)

// A Mode says how much is emulated. The zero value needs no listener.
type Mode struct {
	Listener bool // a Server answers
	Groups   bool // the user has further groups
	Step     bool // processes have IDs, and files show their owners
}

// Offsets in struct seccomp_data, include/uapi/linux/seccomp.h. Both supported CPUs have the low half of an argument first.
const (
	offNumber = 0
	offArch   = 4
	offArgs   = 16
)

// A condition limits a rule to calls whose argument has one of some bits, or a value.
type condition struct {
	arg   uint32
	test  uint16 // BPF_JSET or BPF_JEQ; 0: all calls
	value uint32
}

func anyBit(arg, bits uint32) condition  { return condition{arg, unix.BPF_JSET, bits} }
func equals(arg, value uint32) condition { return condition{arg, unix.BPF_JEQ, value} }

// Filter returns the seccomp program for a mode.
func (m Mode) Filter() []unix.SockFilter {
	allow := instruction(unix.BPF_RET, unix.SECCOMP_RET_ALLOW)
	program := []unix.SockFilter{load(offArch), {Code: unix.BPF_JMP | unix.BPF_JEQ, K: auditArch, Jt: 1}, allow, load(offNumber)}
	for _, r := range rules() {
		action := m.action(r.class)
		if action == unix.SECCOMP_RET_ALLOW {
			continue
		}
		body := []unix.SockFilter{instruction(unix.BPF_RET, action)}
		if c := r.when; c.test != 0 {
			body = []unix.SockFilter{load(offArgs + 8*c.arg), {Code: unix.BPF_JMP | c.test, K: c.value, Jf: 1}, body[0], load(offNumber)}
		}
		program = append(program, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: uint32(r.number), Jf: uint8(len(body))})
		program = append(program, body...)
	}
	return append(program, allow)
}

func instruction(code uint16, k uint32) unix.SockFilter { return unix.SockFilter{Code: code, K: k} }
func load(offset uint32) unix.SockFilter {
	return instruction(unix.BPF_LD|unix.BPF_W|unix.BPF_ABS, offset)
}

// action returns what the filter does with the calls of a class.
func (m Mode) action(c class) uint32 {
	var notify bool
	switch c {
	case changesOwner:
		notify = m.Listener
	case makesSetID:
		notify = m.Listener && !m.Step
	case getsGroups:
		notify = m.Listener && m.Groups || m.Step
	case changesIDs, ofStep:
		notify = m.Step
	}
	switch {
	case notify:
		return unix.SECCOMP_RET_USER_NOTIF
	case c == changesOwner, c == changesIDs, c == makesDevice:
		return unix.SECCOMP_RET_ERRNO // with errno 0, the call succeeds
	}
	return unix.SECCOMP_RET_ALLOW
}

// ListenerFlags returns the flags of seccomp(2) that install a filter with a listener. They are 0 if this process's
// children cannot have one: a process has one listener at most, and WSL, LXD or an outer container may have taken it.
var ListenerFlags = sync.OnceValue(func() int {
	flags := unix.SECCOMP_FILTER_FLAG_NEW_LISTENER
	// Since Linux 5.19, signals need not interrupt a call that the server is executing.
	if _, err := installFilter(flags|unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV, nil); errors.Is(err, unix.EFAULT) {
		flags |= unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	}
	if mode, err := unix.PrctlRetInt(unix.PR_GET_SECCOMP, 0, 0, 0, 0); err == nil && mode == unix.SECCOMP_MODE_DISABLED {
		return flags
	}
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with its filter
		result <- tryListener(flags)
	}()
	if <-result != nil {
		return 0
	}
	return flags
})

// tryListener installs a filter that allows everything in this thread.
func tryListener(flags int) error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	allow := instruction(unix.BPF_RET, unix.SECCOMP_RET_ALLOW)
	listener, err := installFilter(flags, &unix.SockFprog{Len: 1, Filter: &allow})
	if err != nil {
		return err
	}
	return unix.Close(listener)
}
