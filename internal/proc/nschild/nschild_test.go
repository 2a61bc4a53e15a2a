package nschild

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// children are the tasks of this program as a child, by os.Args[0].
var children = map[string]func() error{
	"fail": func() error { return fmt.Errorf("%w: %s", syscall.ENOSPC, strings.Repeat("x", 2*maxError)) },
	"echo": func() error { _, err := io.Copy(os.Stdout, os.Stdin); return err },
	"sleep": func() error {
		fmt.Println("ready")
		time.Sleep(time.Minute)
		fmt.Println("still alive")
		return nil
	},
	"parent": func() error {
		_, err := Command{Args: []string{"sleep"}, Users: forgetfulUsers{}, Stdout: os.Stdout}.Start(context.Background())
		_, _ = io.Copy(io.Discard, os.Stdin)
		return err
	},
}

func TestMain(m *testing.M) {
	if work := children[os.Args[0]]; work != nil {
		Serve(work)
	}
	runtime.LockOSThread() // so that no test gets the main thread, which never ends
	os.Exit(m.Run())
}

// forgetfulUsers lose Pdeathsig, as the real ones do.
type forgetfulUsers struct{}

func (forgetfulUsers) Start(cmd *exec.Cmd) error {
	cmd.SysProcAttr.Pdeathsig = 0
	return cmd.Start()
}

func start(t *testing.T, c Command) (wait func() error) {
	t.Helper()
	wait, err := c.Start(t.Context())
	if errors.Is(err, os.ErrPermission) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	return wait
}

func pipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	return r, w
}

func TestErrorKeepsErrno(t *testing.T) {
	err := start(t, Command{Args: []string{"fail"}})()
	if !errors.Is(err, syscall.ENOSPC) || len(err.Error()) != maxError {
		t.Errorf("got %.100v, want ENOSPC in %d bytes", err, maxError)
	}
}

// Goroutines that end their threads, as those that enter a namespace do, kill no child.
func TestChildOutlivesThreads(t *testing.T) {
	in, input := pipe(t)
	wait := start(t, Command{Args: []string{"echo"}, Stdin: in})
	for range 100 {
		var threads sync.WaitGroup
		for range 10 {
			threads.Go(runtime.LockOSThread)
		}
		threads.Wait()
	}
	_ = input.Close()
	if err := wait(); err != nil {
		t.Error(err)
	}
}

func TestChildEndsWithParent(t *testing.T) {
	in, input := pipe(t)
	output, out := pipe(t)
	wait := start(t, Command{Args: []string{"parent"}, Stdin: in, Stdout: out})
	_ = out.Close()
	lines := bufio.NewReader(output)
	_, _ = lines.ReadString('\n')
	_ = input.Close() // ends the parent
	if rest, _ := io.ReadAll(lines); len(rest) > 0 {
		t.Errorf("the child is %s", rest)
	}
	if err := wait(); err != nil {
		t.Error(err)
	}
}
