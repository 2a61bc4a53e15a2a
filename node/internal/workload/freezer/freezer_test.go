package freezer

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// TestMain runs the processes of a tree too: root, its child parent, and that one's children.
func TestMain(m *testing.M) {
	switch os.Args[0] {
	case "root":
		_ = role("parent").Run()
	case "parent":
		runParent()
	case "waiter":
		runWaiter()
	case "caller":
		root, _ := strconv.Atoi(os.Args[1])
		_, err := Freeze(root, Term(os.Args[2]))
		fmt.Println(err)
		time.Sleep(time.Minute)
	default:
		os.Exit(m.Run())
	}
}

func role(args ...string) *exec.Cmd {
	return &exec.Cmd{Path: "/proc/self/exe", Args: args, Stdin: os.Stdin, Stdout: os.Stdout, Env: []string{"GODEBUG=asyncpreemptoff=1"}}
}

// runParent has a stopped child and one that waits. It prints what it notices.
func runParent() {
	_ = unix.Prctl(unix.PR_SET_PTRACER, unix.PR_SET_PTRACER_ANY, 0, 0, 0) // for Yama; a sandbox has a user namespace instead
	job, waiter := role("waiter"), role("waiter")
	job.Stdout = nil
	out, _ := job.StdoutPipe()
	_ = job.Start()
	_, _ = out.Read(make([]byte, 1))
	_ = job.Process.Signal(unix.SIGSTOP)
	_, _ = unix.Wait4(job.Process.Pid, nil, unix.WUNTRACED, nil)
	fmt.Println(job.Process.Pid)
	_ = waiter.Start()
	for {
		var status unix.WaitStatus
		if _, err := unix.Wait4(-1, &status, unix.WUNTRACED|unix.WCONTINUED, nil); err != nil {
			return
		}
		fmt.Printf("status %#x\n", status)
	}
}

// runWaiter waits for input in epoll_wait, and prints the result and any SIGCONT.
func runWaiter() {
	_ = unix.Prctl(unix.PR_SET_PTRACER, unix.PR_SET_PTRACER_ANY, 0, 0, 0)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGCONT)
	go func() { fmt.Println(<-signals) }()
	poller, _ := unix.EpollCreate1(0)
	_ = unix.EpollCtl(poller, unix.EPOLL_CTL_ADD, 0, &unix.EpollEvent{Events: unix.EPOLLIN})
	fmt.Println(os.Getpid())
	for {
		_, err := unix.EpollWait(poller, make([]unix.EpollEvent, 1), -1)
		if err == nil || runtime.GOARCH == "amd64" {
			fmt.Println("epoll:", err)
			return
		}
	}
}

type tree struct {
	root, job, waiter int
	in                io.Writer
	out               *bufio.Reader
}

func startTree(t *testing.T) *tree {
	t.Parallel()
	cmd := role("root")
	cmd.Stdin, cmd.Stdout, cmd.SysProcAttr = nil, nil, &syscall.SysProcAttr{Setpgid: true}
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = unix.Kill(-cmd.Process.Pid, unix.SIGKILL)
		_ = cmd.Wait()
	})
	tr := &tree{root: cmd.Process.Pid, in: in, out: bufio.NewReader(out)}
	if _, err := fmt.Fscanf(tr.out, "%d\n%d\n", &tr.job, &tr.waiter); err != nil {
		t.Fatal(err)
	}
	return tr
}

func (tr *tree) freeze(t *testing.T) *Pause {
	t.Helper()
	p, err := Freeze(tr.root, WithCaller)
	if err != nil {
		t.Fatal(err)
	}
	if p.Signalled > 0 {
		p.Thaw()
		t.Skip("this machine forbids ptrace")
	}
	return p
}

// expectUndisturbed ends the waiter, and wants that to be the first thing that any process has noticed.
func (tr *tree) expectUndisturbed(t *testing.T) {
	t.Helper()
	eventually.True(t, "the job is still stopped", func() bool { return stateOf(tr.job) == stopped })
	fmt.Fprintln(tr.in)
	for _, want := range []string{"epoll: <nil>\n", "status 0x0\n"} {
		if got, _ := tr.out.ReadString('\n'); got != want {
			t.Fatalf("the processes say %q, want %q", got, want)
		}
	}
}

func TestPauseIsInvisible(t *testing.T) {
	tr := startTree(t)
	for range 5 {
		p := tr.freeze(t)
		all, _ := proctree.List()
		for _, process := range proctree.Descendants(all, tr.root) {
			if stateOf(process.PID) != trapped {
				t.Errorf("process %d is not paused", process.PID)
			}
		}
		p.Thaw()
	}
	tr.expectUndisturbed(t)
}

func TestCallerIsKilled(t *testing.T) {
	tr := startTree(t)
	tr.freeze(t).Thaw()
	for _, term := range []Term{WithCaller, Lasting} {
		caller := role("caller", strconv.Itoa(tr.root), string(term))
		caller.Stdout = nil
		out, _ := caller.StdoutPipe()
		if err := caller.Start(); err != nil {
			t.Fatal(err)
		}
		if line, _ := bufio.NewReader(out).ReadString('\n'); line != "<nil>\n" {
			t.Errorf("Freeze: %s", line)
		}
		_ = caller.Process.Kill()
		_ = caller.Wait()
		if p := Find(tr.root); (p != nil) != (term == Lasting) {
			t.Fatalf("%s: Find returns %v", term, p)
		} else if p != nil {
			p.Thaw()
		}
		eventually.True(t, "the waiter continues", func() bool { return tracerOf(tr.waiter) == 0 })
	}
	tr.expectUndisturbed(t)
}

// A process under a debugger is paused too.
func TestTracedProcess(t *testing.T) {
	tr := startTree(t)
	tr.freeze(t).Thaw()
	runtime.LockOSThread() // the thread ends with the test, and so does its trace
	if err := unix.PtraceSeize(tr.waiter); err != nil {
		t.Fatal(err)
	}
	p, err := Freeze(tr.root, WithCaller)
	if err != nil {
		t.Fatal(err)
	}
	if p.Signalled != 1 || stateOf(tr.waiter) == running {
		t.Errorf("%d processes are signalled, and the traced one has state %d", p.Signalled, stateOf(tr.waiter))
	}
	p.Thaw()
	_ = unix.PtraceDetach(tr.waiter)
	eventually.True(t, "it continues", func() bool { return stateOf(tr.waiter) != stopped })
}
