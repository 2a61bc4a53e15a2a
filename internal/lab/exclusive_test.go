package lab_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

// holderEnv makes a child of the test take the lock, report that, and wait until it
// is told to exit.
const holderEnv = "OVND_TEST_LAB_HOLDER"

func holderMain() {
	take := lab.Exclusive
	if os.Getenv(holderEnv) == "shared" {
		take = lab.Shared
	}
	release := take()
	fmt.Println("held")
	bufio.NewScanner(os.Stdin).Scan()
	release()
}

// holder starts such a child and returns its output.
func holder(t *testing.T, dir, exclusive string) (output <-chan string, end func()) {
	t.Helper()
	return holderOf(t, "exclusive", dir, exclusive)
}

// holderOf is like holder, for the lock "exclusive" or "shared".
func holderOf(t *testing.T, kind, dir, exclusive string) (output <-chan string, end func()) {
	t.Helper()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), holderEnv+"="+kind, "TMPDIR="+dir, "OVND_LAB_EXCLUSIVE="+exclusive)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	lines := make(chan string, 1)
	go func() {
		if scan := bufio.NewScanner(out); scan.Scan() {
			lines <- scan.Text()
		}
	}()
	ended := false
	end = func() {
		if !ended {
			ended = true
			in.Close()
			_ = cmd.Wait()
		}
	}
	t.Cleanup(end)
	return lines, end
}

// Only one program at a time can be exclusive. Another one waits until it ends,
// except for its children.
func TestExclusive(t *testing.T) {
	dir := t.TempDir()
	says := func(who string, output <-chan string) {
		t.Helper()
		select {
		case <-output:
		case <-time.After(time.Minute):
			t.Fatalf("%s did not get the lock", who)
		}
	}
	first, end := holder(t, dir, "")
	says("the first", first)
	if st, err := os.Stat(filepath.Join(dir, "ovnd-lab.lock")); err != nil || st.Mode().Perm() != 0o666 {
		t.Errorf("lock file %v, error %v, want mode 0666", st, err)
	}
	second, _ := holder(t, dir, "")
	child, _ := holder(t, dir, "1")
	says("what the holder starts", child)
	select {
	case <-second:
		t.Error("two programs have the exclusive lock")
	case <-time.After(200 * time.Millisecond):
	}
	end()
	says("the second", second)
}

// TestShared checks that shared holders run at the same time, and that an exclusive
// one waits for them.
func TestShared(t *testing.T) {
	dir := t.TempDir()
	first, endFirst := holderOf(t, "shared", dir, "")
	<-first
	second, endSecond := holderOf(t, "shared", dir, "")
	<-second
	exclusive, _ := holder(t, dir, "")
	select {
	case <-exclusive:
		t.Error("exclusive holder runs beside shared ones")
	case <-time.After(200 * time.Millisecond):
	}
	endFirst()
	endSecond()
	<-exclusive
}

// If the lock file cannot be opened, the tests run without it.
func TestExclusiveRefused(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink("/dev/null", filepath.Join(dir, "ovnd-lab.lock")); err != nil {
		t.Fatal(err)
	}
	output, _ := holder(t, dir, "")
	select {
	case <-output:
	case <-time.After(time.Minute):
		t.Fatal("waits for a lock file that does not exist")
	}
}
