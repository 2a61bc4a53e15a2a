package container

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// Attributes are properties that a container's processes inherit from its command. With the zero value they inherit the
// node's.
type Attributes struct {
	// NoNewPrivileges takes effect from set-user-ID programs such as sudo.
	NoNewPrivileges bool
	// OOMScoreAdj is a value for /proc/self/oom_score_adj. Only root may lower it.
	OOMScoreAdj int
	CPUs        []int // on which they run
}

func (a *Attributes) apply(l *launch.Launcher) {
	if a.NoNewPrivileges {
		l.Call("set no_new_privs", unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	}
	if a.OOMScoreAdj != 0 {
		text := fmt.Append(nil, a.OOMScoreAdj)
		l.Call("open oom_score_adj", unix.SYS_OPENAT, unix.AT_FDCWD, []byte("/proc/self/oom_score_adj\x00"), unix.O_WRONLY|unix.O_CLOEXEC)
		l.Call("set oom_score_adj", unix.SYS_WRITE, launch.Result, text, len(text))
	}
	if len(a.CPUs) > 0 {
		var set unix.CPUSet
		for _, cpu := range a.CPUs {
			set.Set(cpu)
		}
		mask := make([]byte, 0, 8*len(set))
		for _, word := range set {
			mask = binary.NativeEndian.AppendUint64(mask, uint64(word))
		}
		l.Call("set the CPUs", unix.SYS_SCHED_SETAFFINITY, 0, len(mask), mask)
	}
}
