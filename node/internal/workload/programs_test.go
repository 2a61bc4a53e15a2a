package workload

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
)

func TestNamedProgram(t *testing.T) {
	for _, tt := range []struct {
		command, want string
		args          []string
	}{
		{"host/sleep", "sleep 9", []string{"sleep", "9"}},
		{"host/sleep", "sleep 9", []string{"9"}},
		{"host/sleep", "sleep", nil},
		{"sleep", "sleep sleep 9", []string{"sleep", "9"}}, // stored by an earlier version
	} {
		if got := strings.Join(namedProgram("sleep", &model.Task{Command: tt.command, Args: tt.args}), " "); got != tt.want {
			t.Errorf("%s %q runs %q", tt.command, tt.args, got)
		}
	}
}
