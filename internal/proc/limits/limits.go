// Package limits enforces the memory limit of a node's or guest's process, and reports its use of memory and
// descriptors in the types of the API.
package limits

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	units "github.com/docker/go-units"
	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/internal/proc/budget"
)

// The limit of open files that a warning advises: at least amplyOpenFiles, and at most the kernel's
// default of fs.nr_open.
const (
	amplyOpenFiles = 1 << 16
	mostOpenFiles  = 1 << 20
)

// WatchMemory enforces the limit of memory for connections until ctx ends.
func WatchMemory(ctx context.Context) error {
	watchHeap(ctx, allowance.Memory)
	return nil
}

// logInterval is the least time between two lines about refusals.
const logInterval = 10 * time.Second

// LogRefusals logs that the process refuses connections, until ctx ends. A line has the totals so far.
func LogRefusals(ctx context.Context, log *slog.Logger) {
	for {
		select {
		case <-ctx.Done():
			return
		case err := <-budget.Refusals():
			log.Warn(`refusing connections at a limit: "ovnd status" has the remedy`, "error", err, "refused", budget.Refused())
			backoff.Sleep(ctx, logInterval)
		}
	}
}

// Current returns how much the process uses of its descriptors and its memory.
func Current() *types.Limits {
	l := &types.Limits{MaxDescriptors: budget.MaxDescriptors(), Refused: budget.Refused()}
	l.Memory, l.MaxMemory = budget.Memory()
	l.Buffers, l.Throttled = uint64(budget.Buffers()), budget.Throttled()
	self, err := procfs.Self()
	if err == nil {
		l.Descriptors, err = self.FileDescriptorsLen()
	}
	if budget.IsShortage(err) {
		l.Descriptors = l.MaxDescriptors
	}
	return l
}

// Warnings returns the warnings about descriptors and memory.
func Warnings(l *types.Limits) (warnings []types.Warning) {
	lacksDescriptors, lacksMemory := budget.RefusedRecently()
	if lacksDescriptors || l.Descriptors >= budget.Published.Limit() {
		warnings = append(warnings, descriptorWarning(l.MaxDescriptors))
	}
	if lacksMemory || budget.MemoryShort() {
		warnings = append(warnings, memoryWarning(l.MaxMemory))
	}
	return warnings
}

// The texts of warnings have no figures that change, because each change makes the agent open a new session.

func descriptorWarning(limit int) types.Warning {
	more := min(max(2*limit, amplyOpenFiles), mostOpenFiles)
	return types.Warning{
		Code: types.WarnDescriptors, Level: types.LevelWarning,
		Cause: fmt.Sprintf("The node has come near its limit of %d open files (descriptors), and refuses connections that do not fit", limit),
		Remedy: fmt.Sprintf(`It accepts them again when others end. "sudo prlimit --pid %d --nofile=%d" raises the limit now; `+
			`for later starts, raise nofile in /etc/security/limits.conf, or with docker run --ulimit`, os.Getpid(), more),
	}
}

func memoryWarning(limit uint64) types.Warning {
	return types.Warning{
		Code: types.WarnMemory, Level: types.LevelWarning,
		Cause:  fmt.Sprintf("The node has reached its limit of %s of memory: it refuses connections that do not fit, and slows the others", units.BytesSize(float64(limit))),
		Remedy: "It accepts them again when others end. To raise the limit, give its machine or container more memory, or start it with a higher GOMEMLIMIT",
	}
}
