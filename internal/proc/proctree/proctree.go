// Package proctree lists the processes of this machine, and finds those that belong together.
package proctree

// A Process is a process that has not exited.
type Process struct {
	PID, Parent int
	// Started orders processes by their start, in a unit of the system. It tells two that have had
	// the same PID apart.
	Started uint64
}

// Descendants returns the processes of all that descend from the one with the PID root. A process whose
// parent has exited descends from none.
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
