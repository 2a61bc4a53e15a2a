//go:build linux

package status

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/ovnd/ovnd/api/types"
)

func TestUnready(t *testing.T) {
	for _, tc := range []struct {
		status types.Status
		want   string
	}{
		{types.Status{State: "active", Role: "worker"}, ""},
		{types.Status{State: "active"}, "it does not know its role in the swarm yet"},
		{types.Status{State: "pending"}, "its swarm is pending"},
		{types.Status{State: "active", Role: "worker", Warnings: []types.Warning{{Level: types.LevelWarning}}}, ""},
		{types.Status{State: "pending", Warnings: []types.Warning{{Level: types.LevelError, Cause: "No network", Remedy: "Wait"}}}, "No network. Wait."},
		{types.Status{State: "inactive"}, "its swarm is inactive"},
		{types.Status{State: "error", Error: "no manager"}, "no manager"},
	} {
		if err := unready(tc.status); err == nil && tc.want != "" || err != nil && err.Error() != tc.want {
			t.Errorf("%+v: %v", tc.status, err)
		}
	}
}

// golden reads a file of the whole program's tests.
func golden(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile("../../testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestStatusFits(t *testing.T) {
	var s types.Status
	if err := json.Unmarshal([]byte(golden(t, "status.json")), &s); err != nil {
		t.Fatal(err)
	}
	for _, width := range []int{200, 80} {
		var out bytes.Buffer
		if err := printFitted(&out, s, width); err != nil {
			t.Fatal(err)
		}
		if width == 200 && out.String() != golden(t, "status.txt") {
			t.Errorf("on a wide terminal:\n%s", &out)
		}
		for line := range strings.Lines(out.String()) {
			if n := utf8.RuneCountInString(line); n > width+1 && !strings.Contains(line, "not open") && !strings.Contains(line, "no task") { // these explain
				t.Errorf("%d columns on a terminal of %d: %s", n, width, line)
			}
		}
	}
}
