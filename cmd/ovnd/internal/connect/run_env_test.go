//go:build linux

package connect

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestRunEnvironment(t *testing.T) {
	t.Setenv("FROM_CALLER", "1")
	file := filepath.Join(t.TempDir(), "env")
	if err := os.WriteFile(file, []byte("# comment\nA=file\nB=file\nFROM_CALLER\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f := RunFlags{envFiles: []string{file}}
	for _, v := range []string{"B=flag", "FROM_CALLER", "NOT_THERE", "EMPTY="} {
		if err := f.env.Set(v); err != nil {
			t.Fatal(err)
		}
	}
	got, err := f.environment()
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"A=file", "B=file", "FROM_CALLER=1", "B=flag", "FROM_CALLER=1", "EMPTY="}; !slices.Equal(got, want) {
		t.Errorf("environment %q, want %q", got, want)
	}
}
