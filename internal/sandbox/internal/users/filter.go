package users

import (
	"errors"
	"math"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// A Mode says how much is emulated. The zero value needs no listener.
type Mode struct {
	Listener   bool // a Server answers
	Groups     bool // the user has further groups
	IDs        bool // processes have IDs
	Owners     bool // files show their owners; it needs IDs
	SharedProc bool // see sharedproc.go; it needs Listener
}

// anyBit limits a rule to calls whose argument has one of some bits.
func anyBit(arg uint32, bits uint64) []seccomp.Condition {
	return []seccomp.Condition{{Arg: arg, Op: seccomp.NotEqual, Mask: bits}}
}

// equals limits a rule to calls whose argument, an int, has a value.
func equals(arg uint32, value uint64) []seccomp.Condition {
	return []seccomp.Condition{{Arg: arg, Op: seccomp.Equal, Mask: math.MaxUint32, Value: value}}
}

// isRaw limits a rule for socket(2) to raw sockets of an address family.
func isRaw(family uint64) []seccomp.Condition {
	const typeMask = 0xf
	return append(equals(0, family), seccomp.Condition{Arg: 1, Op: seccomp.Equal, Mask: typeMask, Value: unix.SOCK_RAW})
}

// Filter returns the seccomp program for a mode.
func (m Mode) Filter() []unix.SockFilter {
	policies := make([]seccomp.Policy, 0, seccomp.NumABIs)
	for _, abi := range seccomp.ABIs() {
		p := seccomp.Policy{ABI: abi, Rules: make(map[uint32][]seccomp.Rule), Default: unix.SECCOMP_RET_ALLOW}
		for _, r := range rules() {
			if number, action := numbers()[r.name][abi], m.action(r.class); number != none && action != p.Default {
				p.Rules[number] = append(p.Rules[number], seccomp.Rule{When: r.when, Action: action})
			}
		}
		policies = append(policies, p)
	}
	return seccomp.Assemble(policies)
}

// action returns the filter's action for a class of calls.
func (m Mode) action(c class) uint32 {
	var notify bool
	switch c {
	case changesOwner:
		notify = m.Listener
	case makesSetID:
		notify = m.Listener && !m.Owners
	case getsGroups:
		notify = m.Listener && m.Groups || m.IDs
	case changesIDs, ofIDs:
		notify = m.IDs
	case ofNamespaces:
		notify = m.IDs && !m.Owners
	case ofOwners:
		notify = m.Owners
	case ofSharedProc:
		notify = m.SharedProc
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
	allow := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}
	listener, err := installFilter(flags, &unix.SockFprog{Len: 1, Filter: &allow})
	if err != nil {
		return err
	}
	return unix.Close(listener)
}
