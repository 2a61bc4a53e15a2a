package proctree

import (
	"os"
	"slices"
	"testing"
)

func TestDescendants(t *testing.T) {
	child, grandchild := Process{PID: 11, Parent: 10, Started: 5}, Process{PID: 3, Parent: 11, Started: 6}
	ofEarlierParent := Process{PID: 7, Parent: 11, Started: 2}
	all := []Process{{PID: 1}, grandchild, ofEarlierParent, {PID: 10, Parent: 1, Started: 5}, child, {PID: 12, Parent: 1, Started: 7}}
	if got := Descendants(all, 10); !slices.Equal(got, []Process{child, grandchild}) {
		t.Errorf("descendants %v", got)
	}
	if got := Descendants(all, 99); len(got) > 0 {
		t.Errorf("descendants of no process: %v", got)
	}
}

func TestListHasThisProcess(t *testing.T) {
	all, err := List()
	if !slices.ContainsFunc(all, func(p Process) bool { return p.PID == os.Getpid() && p.Parent == os.Getppid() }) {
		t.Errorf("%v, %v", all, err)
	}
}
