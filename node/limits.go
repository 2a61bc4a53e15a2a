package node

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/limits"
)

// withShortages returns warnings with those about descriptors, memory, disks, files, addresses, keys and tasks, errors first.
func (n *Node) withShortages(warnings []types.Warning, l *types.Limits) []types.Warning {
	warnings = append(warnings, limits.Warnings(l)...)
	warnings = append(warnings, n.diskWarnings()...)
	warnings = append(warnings, n.addressWarnings()...)
	warnings = append(warnings, n.damageWarnings()...)
	warnings = append(warnings, n.keyWarnings()...)
	warnings = append(warnings, n.memberWarnings()...)
	if g := n.gateway.Load(); g != nil {
		warnings = append(warnings, g.Warnings()...)
	}
	if n.tasks != nil {
		warnings = append(warnings, n.tasks.Warnings()...)
	}
	slices.SortStableFunc(warnings, func(a, b types.Warning) int { return strings.Compare(a.Level, b.Level) })
	return warnings
}

// The texts of warnings have no figures that change, because each change makes the agent open a new session.
func (n *Node) diskWarnings() []types.Warning {
	w := types.Warning{
		Code: types.WarnDiskFull, Level: types.LevelError,
		Remedy: `Free space there, for example with "ovnd image prune". The node then goes on by itself`,
	}
	var raftErr error
	if n.cluster != nil { // a guest has none
		raftErr = n.cluster.RaftError()
	}
	fault, found := errors.AsType[*reserve.DiskError](cmp.Or(n.dirs.Disk.Err(), raftErr))
	if found {
		w.Cause = fmt.Sprintf("%s%s %s (%v): new tasks wait, and the output of running ones is lost", model.DiskWarning, fault.Dir, fault.State, fault.Err)
	}
	switch {
	case found && !atomicfile.IsDiskFull(fault):
		w.Code = types.WarnDiskFailed
		w.Cause = fmt.Sprintf("%s%s %s (%v): the node forwards packets, but starts no tasks", model.DiskWarning, fault.Dir, fault.State, fault.Err)
		w.Remedy = `Look for the cause in the kernel's log, and repair the disk. The node then goes on by itself`
	case raftErr != nil:
		w.Cause = fmt.Sprintf("This manager has stopped, because the disk of %s is full and raft's log cannot grow. Running tasks go on", n.dirs.StateDir)
	case !found:
		return nil
	}
	return []types.Warning{w}
}

// findDamage records and logs the damaged files with which the node has started.
func (n *Node) findDamage() {
	for _, dir := range slices.Compact([]string{n.dirs.RunDir, n.dirs.ImageDir}) {
		n.damage = append(n.damage, statedir.FindDamage(dir)...)
	}
	for _, d := range n.damage {
		n.log.Warn("a file is damaged", "cause", d.Cause, "remedy", d.Remedy)
	}
}

func (n *Node) damageWarnings() (warnings []types.Warning) {
	for _, d := range n.damage {
		if d.Lasts() {
			warnings = append(warnings, types.Warning{Code: types.WarnDamagedFile, Level: types.LevelWarning, Cause: d.Cause, Remedy: d.Remedy})
		}
	}
	return warnings
}
