package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/control/limits"
	"github.com/ovnd/ovnd/internal/disk/reserve"
)

// withShortages returns warnings with those about descriptors, memory, disk space, keys and tasks, errors first.
func (n *Node) withShortages(warnings []types.Warning, l *types.Limits) []types.Warning {
	warnings = append(warnings, limits.Warnings(l)...)
	warnings = append(warnings, n.diskWarnings()...)
	warnings = append(warnings, n.keyWarnings()...)
	if n.tasks != nil {
		warnings = append(warnings, n.tasks.Warnings()...)
	}
	slices.SortStableFunc(warnings, func(a, b types.Warning) int { return strings.Compare(a.Level, b.Level) })
	return warnings
}

// The texts of warnings have no figures that change, because each change makes the agent open a new session.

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
