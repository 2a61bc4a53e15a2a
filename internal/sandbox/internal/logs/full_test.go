package logs

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// TestLogGoesOnAfterTornEntry: a full disk costs the entries of that time, but not the next one.
func TestLogGoesOnAfterTornEntry(t *testing.T) {
	cfg, w := beginLog(t, Config{})
	w.write([]byte("before\n"), Stdout)
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: uint64(w.size) + 10, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	w.write([]byte("torn\n"), Stdout)
	w.write([]byte("lost\n"), Stdout)
	if err := unix.Setrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		t.Fatal(err)
	}
	w.write([]byte("after\n"), Stdout)
	var got []string
	err := Read(t.Context(), cfg, Options{Stdout: true, Tail: -1}, func(l Line) error {
		got = append(got, string(l.Data))
		return nil
	})
	if err != nil || !slices.Equal(got, []string{"before\n", "after\n"}) {
		t.Errorf("read %q: %v", got, err)
	}
}
