package node

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/images"
)

// TestCommandChecksUlimits checks that a task is refused before it gets any
// resources if no node could set its limits.
func TestCommandChecksUlimits(t *testing.T) {
	task := &cluster.Task{Command: images.Whoami, Ulimits: []cluster.Ulimit{{Name: "nofile", Soft: 2, Hard: 1}}}
	if _, err := new(taskRunner).command(task); err == nil || !strings.Contains(err.Error(), "--ulimit nofile: the soft limit") {
		t.Error(err)
	}
}
