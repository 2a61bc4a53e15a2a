// Package proctree is the one reader of this machine's processes. It lists them and their sockets, finds the processes
// that belong together, and has the [Guard] that cleans up after a killed process.
package proctree

import "slices"

// A Process is a process that has not exited.
type Process struct {
	PID, Parent int
	// Started is the start time, in a unit that depends on the system. It distinguishes two processes
	// that have had the same PID.
	Started uint64
}

// IsIn reports whether list has this process. The parent does not count, because an orphan gets a new one.
func (p Process) IsIn(list []Process) bool {
	return slices.ContainsFunc(list, func(other Process) bool { return other.PID == p.PID && other.Started == p.Started })
}

// Trees returns the processes in all for which isRoot is true, and their descendants, sorted by PID.
func Trees(all []Process, isRoot func(Process) bool) (found []Process) {
	for _, p := range all {
		if isRoot(p) {
			found = append(append(found, p), Descendants(all, p.PID)...)
		}
	}
	slices.SortFunc(found, func(a, b Process) int { return a.PID - b.PID })
	return slices.Compact(found)
}

// Descendants returns the processes in all that descend from the process root. An orphan is no longer a descendant
// of its former ancestors.
func Descendants(all []Process, root int) []Process {
	children := make(map[int][]Process)
	var tree []Process
	for _, p := range all {
		if p.PID == root {
			tree = append(tree, p)
		} else {
			children[p.Parent] = append(children[p.Parent], p)
		}
	}
	for i := 0; i < len(tree); i++ {
		for _, child := range children[tree[i].PID] {
			if child.Started >= tree[i].Started { // Windows keeps the PID of a parent that has exited
				tree = append(tree, child)
			}
		}
	}
	return tree[min(1, len(tree)):]
}
