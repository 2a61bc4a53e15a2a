package proctree

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
)

// Below returns the PIDs of a process's descendants, zombies included, parents before their children. It is cheaper
// than [List] and [Descendants], because it reads only these processes if the kernel lists children.
func Below(pid int) []int {
	childrenOf := childFinder()
	found := childrenOf(pid)
	for i := 0; i < len(found); i++ {
		found = append(found, childrenOf(found[i])...)
	}
	return found
}

// Children returns the processes whose parent is pid.
func Children(pid int) []int { return childFinder()(pid) }

// kernelListsChildren reports whether the kernel was built with CONFIG_PROC_CHILDREN.
var kernelListsChildren = sync.OnceValue(func() bool {
	_, err := os.Stat("/proc/thread-self/children")
	return err == nil
})

// childFinder returns a function that lists the children of a process.
func childFinder() func(pid int) []int {
	if kernelListsChildren() {
		return listedChildren
	}
	return scanParents()
}

// listedChildren reads the kernel's list of children for each thread of a process.
func listedChildren(pid int) (found []int) {
	tasks, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return nil // it has ended
	}
	for _, t := range tasks {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/children", pid, t.Name()))
		if err != nil {
			continue
		}
		for f := range strings.FieldsSeq(string(b)) {
			if child, err := strconv.Atoi(f); err == nil {
				found = append(found, child)
			}
		}
	}
	return found
}

// scanParents reads the parents of all processes of the machine, and returns a function that
// looks up children in the result.
func scanParents() func(pid int) []int {
	all, _ := allStats() // none without /proc
	byParent := make(map[int][]int)
	for _, s := range all {
		byParent[s.Parent] = append(byParent[s.Parent], s.PID)
	}
	return func(pid int) []int { return byParent[pid] }
}
