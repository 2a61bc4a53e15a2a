package sandbox

import (
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// TestZombies: children for which a command did not wait do not count as daemons.
func TestZombies(t *testing.T) {
	n := newFakeNode(t)
	for i := range 3 {
		s := startTestTask(t, n, n.spec(3+i), Task{Args: []string{"sh", "-c", "false & false & false & exec sleep 0.3"}})
		waitFor(t, "the task ends", s.Exited())
		if st := s.ExitStatus(); st.Code != 0 {
			t.Errorf("exit status %+v", st)
		}
	}
}

// TestExecLeftover: a process that an executed command has left behind does not belong
// to the task.
func TestExecLeftover(t *testing.T) {
	n := newFakeNode(t)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.05; done"}})
	waitFor(t, "the task runs", s.Started())
	p, err := s.Exec(t.Context(), Exec{Args: []string{"sh", "-c", "sleep 1000 & exit 0"}, Stdout: w})
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	if st, err := p.Wait(t.Context()); err != nil || st.Code != 0 {
		t.Fatalf("exec ended with %+v, %v", st, err)
	}
	if err := s.Signal(unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the task ends", s.Exited())
	if b, err := io.ReadAll(r); err != nil || len(b) > 0 {
		t.Errorf("what was left behind: %q, %v", b, err) // the pipe has ended, so the process has too
	}
}

// TestExecOfTwoNodes: commands of one node and of the next one are told apart.
func TestExecOfTwoNodes(t *testing.T) {
	n := newFakeNode(t)
	spec := n.spec(3)
	s := startTestTask(t, n, spec, Task{Args: []string{"sleep", "1000"}})
	waitFor(t, "the task runs", s.Started())
	first, second := make([]*os.File, 2), make([]*os.File, 2)
	for _, pipe := range [][]*os.File{first, second} {
		var err error
		if pipe[0], pipe[1], err = os.Pipe(); err != nil {
			t.Fatal(err)
		}
		defer pipe[0].Close()
		defer pipe[1].Close()
	}
	waits := Exec{Args: []string{"sh", "-c", "read x; exit $x"}, Stdin: first[0]}
	if _, err := s.Exec(t.Context(), waits); err != nil {
		t.Fatal(err)
	}
	n.stop()
	n.start()
	s = n.session(spec.ID)
	waits.Stdin = second[0]
	p, err := s.Exec(t.Context(), waits)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(first[1], "7\n")
	// The third one begins after the shim has reported the first one's end.
	for range 3 {
		q, err := s.Exec(t.Context(), Exec{Args: []string{"sleep", "0.1"}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := q.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	_, _ = io.WriteString(second[1], "3\n")
	if st, err := p.Wait(t.Context()); err != nil || st.Code != 3 {
		t.Errorf("exec ended with %+v, %v", st, err)
	}
}

// TestLongExec: a command may be as long as the kernel allows. If it is longer, the
// error still arrives.
func TestLongExec(t *testing.T) {
	n := newFakeNode(t)
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sleep", "1000"}})
	waitFor(t, "the task runs", s.Started())
	p, err := s.Exec(t.Context(), Exec{Args: []string{"sh", "-c", `exit $((${#0} / 1000))`, strings.Repeat("x", 120_000)}})
	if err != nil {
		t.Fatal(err)
	}
	if st, err := p.Wait(t.Context()); err != nil || st.Code != 120 {
		t.Errorf("exec ended with %+v, %v", st, err)
	}
	for _, e := range []Exec{
		{Args: []string{strings.Repeat("\x01", 60_000)}},
		{Args: []string{"true"}, Dir: "/" + strings.Repeat("\x01", 60_000)},
	} {
		_, err = s.Exec(t.Context(), e)
		if err == nil || len(err.Error()) > 2*protocol.MaxReason {
			t.Errorf("exec of nothing: %v", err)
		}
	}
}

// TestIgnoredSignals: tasks do not inherit the ignored signals of the node's shell. The
// node is a separate process, because signal.Reset does not restore signals for child
// processes.
func TestIgnoredSignals(t *testing.T) {
	const child = "OVND_TEST_IGNORES"
	if os.Getenv(child) == "" {
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestIgnoredSignals$")
		cmd.Env = append(os.Environ(), child+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	signal.Ignore(unix.SIGHUP, unix.SIGQUIT)
	n := newFakeNode(t)
	// Signals 32 and 33 belong to glibc, which ignores them in the children of make.
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"grep", "-q", "SigIgn:.0000000[01][08]0000000", "/proc/self/status"}})
	waitFor(t, "the task ends", s.Exited())
	if st := s.ExitStatus(); st.Code != 0 {
		t.Errorf("exit status %+v", st)
	}
}
