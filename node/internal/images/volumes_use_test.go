package images

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestLastUseSurvivesRestart(t *testing.T) {
	v, file := Volumes{dir: t.TempDir(), removeTree: os.RemoveAll}, filepath.Join(t.TempDir(), "use.json")
	v.use = openUseRecord(file, v.Has)
	lastUse := func() time.Time {
		t.Helper()
		if err := v.create("data", nil, nil); err != nil {
			t.Fatal(err)
		}
		return v.describe("data").LastUsed
	}
	if last := lastUse(); !last.IsZero() {
		t.Errorf("a new volume was last used at %v", last)
	}
	start := time.Now()
	if err := v.RecordUse([]string{"data"}); err != nil {
		t.Fatal(err)
	}
	if v.use = openUseRecord(file, v.Has); lastUse().Before(start) {
		t.Errorf("after a restart the last use is %v, want %v", lastUse(), start)
	}
	if err := v.Remove("data"); err != nil || !lastUse().IsZero() {
		t.Errorf("a volume has the last use of an earlier one: %v", err)
	}
}
