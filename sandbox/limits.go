package sandbox

import (
	"fmt"

	"github.com/docker/go-units"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container"
)

// A Ulimit is a resource limit of setrlimit(2) for the sandbox's processes.
type Ulimit struct {
	Name       string // nofile, as in Docker
	Soft, Hard int64  // -1: unlimited
}

func rlimit(u Ulimit) (*units.Rlimit, error) {
	r, err := (&units.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard}).GetRlimit()
	if err != nil {
		return nil, fmt.Errorf("--ulimit %s: %w", u.Name, err)
	}
	return r, nil
}

// CheckUlimits returns an error for limits that no task can have. It accepts hard
// limits above this process's own, because a task then gets this process's limit.
func CheckUlimits(list []Ulimit) error {
	for _, u := range list {
		r, err := rlimit(u)
		if err != nil {
			return err
		}
		if r.Soft > r.Hard {
			return fmt.Errorf("--ulimit %s: the soft limit %d is above the hard limit %d", u.Name, u.Soft, u.Hard)
		}
	}
	return nil
}

// taskLimits returns the limits for the task's processes. They cannot exceed this process's
// hard limits, because a sandbox has no capability to raise these. The init does not
// get the limits, because it may need more threads, descriptors and memory.
func taskLimits(t *Task) ([]container.Limit, error) {
	if t == nil {
		return nil, nil
	}
	list := make([]container.Limit, 0, len(t.Ulimits))
	for _, u := range t.Ulimits {
		r, err := rlimit(u)
		if err != nil {
			return nil, err
		}
		var own unix.Rlimit
		if err := unix.Getrlimit(r.Type, &own); err != nil {
			return nil, fmt.Errorf("--ulimit %s: %w", u.Name, err)
		}
		list = append(list, container.Limit{Resource: r.Type, Soft: min(r.Soft, own.Max), Hard: min(r.Hard, own.Max)})
	}
	return list, nil
}
