package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	units "github.com/docker/go-units"
	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/util/budget"
	"github.com/ovnd/ovnd/internal/util/budget/allowance"
	"github.com/ovnd/ovnd/internal/util/budget/memlimit"
)

// The limit of open files that a warning advises: at least amplyOpenFiles, and at most the kernel's
// default of fs.nr_open.
const (
	amplyOpenFiles = 1 << 16
	mostOpenFiles  = 1 << 20
)

// watchMemory enforces the limit of memory for connections until ctx ends.
func watchMemory(ctx context.Context) error {
	memlimit.Watch(ctx, allowance.Memory)
	return nil
}

// currentLimits returns how much the process uses of its descriptors and its memory.
func currentLimits() *types.Limits {
	l := &types.Limits{MaxDescriptors: budget.MaxDescriptors(), Refused: budget.Refused()}
	l.Memory, l.MaxMemory = budget.Memory()
	self, err := procfs.Self()
	if err == nil {
		l.Descriptors, err = self.FileDescriptorsLen()
	}
	if budget.IsShortage(err) {
		l.Descriptors = l.MaxDescriptors
	}
	return l
}

// withShortages returns warnings with those about descriptors, memory, disk space and tasks, errors first.
func (n *Node) withShortages(warnings []types.Warning, l *types.Limits) []types.Warning {
	lacksDescriptors, lacksMemory := budget.RefusedRecently()
	if lacksDescriptors || l.Descriptors >= budget.Published.Limit() {
		warnings = append(warnings, descriptorWarning(l.MaxDescriptors))
	}
	if lacksMemory || budget.MemoryShort() {
		warnings = append(warnings, memoryWarning(l.MaxMemory))
	}
	warnings = append(warnings, n.diskWarnings()...)
	if n.tasks != nil {
		warnings = append(warnings, n.tasks.Warnings()...)
	}
	slices.SortStableFunc(warnings, func(a, b types.Warning) int { return strings.Compare(a.Level, b.Level) })
	return warnings
}

// The texts of warnings have no figures that change, because each change makes the agent open a new session.

func descriptorWarning(limit int) types.Warning {
	more := min(max(2*limit, amplyOpenFiles), mostOpenFiles)
	return types.Warning{
		Code: types.WarnDescriptors, Level: types.LevelWarning,
		Cause: fmt.Sprintf("The node has come near its limit of %d open files (descriptors), and refuses connections that do not fit", limit),
		Remedy: fmt.Sprintf(`It accepts them again when others end. "sudo prlimit --pid %d --nofile=%d" raises the limit now; `+
			`for later starts raise nofile in /etc/security/limits.conf, or with docker run --ulimit`, os.Getpid(), more),
	}
}

func memoryWarning(limit uint64) types.Warning {
	return types.Warning{
		Code: types.WarnMemory, Level: types.LevelWarning,
		Cause:  fmt.Sprintf("The node has reached its limit of %s of memory: it refuses connections that do not fit, and slows the others", units.BytesSize(float64(limit))),
		Remedy: "It accepts them again when others end. For more, give its machine or container more memory, or start it with a higher GOMEMLIMIT",
	}
}

func (n *Node) diskWarnings() []types.Warning {
	const remedy = `Free space there, for example with "ovnd image prune". The node then goes on by itself`
	if n.cluster != nil && n.cluster.RaftError() != nil { // a guest has none
		return []types.Warning{{
			Code: types.WarnDiskFull, Level: types.LevelError, Remedy: remedy,
			Cause: fmt.Sprintf("This manager has stopped, because the disk of %s is full and raft's log cannot grow. Running tasks go on", n.dirs.StateDir),
		}}
	}
	full, ok := errors.AsType[*reserve.FullError](n.disk.Err())
	if !ok {
		return nil
	}
	return []types.Warning{{
		Code: types.WarnDiskFull, Level: types.LevelError, Remedy: remedy,
		Cause: fmt.Sprintf("The disk of %s is full (%v): new tasks wait, and the output of running ones is lost", full.Dir, full.Errno),
	}}
}
