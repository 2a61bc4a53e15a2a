package bench

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime/metrics"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/internal/lab"
)

// childEnv is the environment variable that holds a child process's childSpec as
// JSON.
const childEnv = "OVND_BENCH_CHILD"

// ChildArgs are the arguments of a benchmark's child processes. A program whose
// main does not begin with [RunChild] must call it when it is started with these
// arguments.
var ChildArgs = []string{"bench", "child"}

// childTimeout limits how long a child may take to start, to answer or to exit.
const childTimeout = 10 * time.Second

// A childSpec configures a child process. Exactly one field is set, except Library and SocketBuffer.
type childSpec struct {
	Sink      *traffic.SinkSpec `json:"sink,omitempty"`
	Source    *traffic.Spec     `json:"source,omitempty"`
	Trials    *traffic.Spec     `json:"trials,omitempty"`
	WireGuard *wireguardSpec    `json:"wireguard,omitempty"`
	Switch    *switchSpec       `json:"switch,omitempty"`
	DNS       *dnsSpec          `json:"dns,omitempty"`

	PassThrough *passThroughSpec      `json:"pass_through,omitempty"`
	Transfer    *traffic.TransferSpec `json:"transfer,omitempty"`
	Forward     *guestSpec            `json:"forward,omitempty"`
	Relay       *sealedSpec           `json:"relay,omitempty"`
	Agent       *agentSpec            `json:"agent,omitempty"`

	Library      *librarySpec `json:"library,omitempty"`       // with Source or Transfer: its network stack; nil: the kernel
	SocketBuffer int          `json:"socket_buffer,omitempty"` // see PathConfig
}

// A role is the job of a child process. run works until ctx ends, and calls ready
// when the child can be used.
type role interface {
	run(ctx context.Context, ready func()) error
	counters() traffic.Counters
}

// A commander is a role that also executes commands. args[0] is the command's name.
type commander interface {
	do(ctx context.Context, args []string) (reply, error)
}

func (s childSpec) role() (role, error) {
	switch {
	case s.Sink != nil:
		return &sinkRole{spec: *s.Sink}, nil
	case s.Source != nil && s.Library != nil:
		return &libraryRole{sourceRole{traffic.NewSource(*s.Source)}, *s.Library}, nil
	case s.Source != nil:
		return &sourceRole{traffic.NewSource(*s.Source)}, nil
	case s.Trials != nil:
		return &trialRole{spec: *s.Trials}, nil
	case s.WireGuard != nil:
		return &wireguardRole{spec: *s.WireGuard}, nil
	case s.Switch != nil:
		return &switchRole{spec: *s.Switch, buffer: s.SocketBuffer}, nil
	case s.DNS != nil:
		return &dnsRole{spec: *s.DNS}, nil
	case s.PassThrough != nil:
		return &passThroughRole{spec: *s.PassThrough}, nil
	case s.Transfer != nil:
		return &transferRole{spec: *s.Transfer, library: s.Library}, nil
	case s.Forward != nil:
		return &forwardRole{spec: *s.Forward}, nil
	case s.Relay != nil:
		return &relayRole{spec: *s.Relay}, nil
	case s.Agent != nil:
		return newAgentRole(*s.Agent), nil
	}
	return nil, errors.New("bench: empty child specification")
}

// name is the child's name in error messages.
func (s childSpec) name() string {
	switch {
	case s.Sink != nil:
		return "traffic sink"
	case s.Source != nil, s.Trials != nil, s.Transfer != nil:
		return "traffic source"
	case s.WireGuard != nil:
		return "wireguard-go"
	case s.Switch != nil:
		return "ovnd data plane"
	case s.DNS != nil:
		return "name server"
	case s.PassThrough != nil:
		return PassThrough
	case s.Forward != nil:
		return "guest's daemon"
	case s.Relay != nil:
		return "relay"
	case s.Agent != nil:
		return "agent"
	}
	return "child"
}

// RunChild does the work of a benchmark's child process and exits. In any other
// process it returns at once. Benchmarks start the calling program again for
// traffic and data planes, so a program that uses this package must call RunChild
// first in main, or when it is started with [ChildArgs].
func RunChild() {
	text := os.Getenv(childEnv)
	if slices.Equal(os.Args[1:], slices.Concat(ChildArgs, []string{agentArg})) {
		text = `{"agent": {}}`
	}
	if text == "" {
		return
	}
	// The parent ends this process. Signals for the whole process group are handled
	// there.
	signal.Ignore(syscall.SIGINT, syscall.SIGHUP)
	if err := serveChild(text, os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "bench child:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// A reply is a child's answer: its counters, and the result of a command.
type reply struct {
	traffic.Counters
	Allocs uint64 `json:"allocs"`         // heap objects allocated since the start
	Calls  uint64 `json:"calls"`          // io_uring operations since the start
	Moved  uint64 `json:"moved"`          // bytes transferred by these operations
	Text   string `json:"text,omitempty"` // result of a command
	Error  string `json:"error,omitempty"`

	// Clock is the child's age when it read its counters. Rates use it, because the answer may wait in a link's queue.
	Clock time.Duration `json:"clock,omitempty"`

	// An agent adds these: the CPU time of the child and of the machine.
	CPU  time.Duration `json:"cpu,omitempty"`
	Busy time.Duration `json:"busy,omitempty"`
}

func replyOf(c traffic.Counters) reply {
	r := reply{Counters: c, Clock: time.Since(processStart)}
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:objects"}}
	metrics.Read(sample)
	r.Allocs = sample[0].Value.Uint64()
	r.Calls, r.Moved = uring.Usage()
	return r
}

// serveChild runs the role that the JSON in text configures. The protocol has one
// line for each message: the child writes "ready", then reads requests and answers
// each with a reply in JSON. "counters" returns the counters, "do COMMAND" executes
// a command, "stop" ends the role and returns the final counters. End of input
// means "stop".
func serveChild(text string, in io.Reader, out io.Writer) error {
	var spec childSpec
	if err := json.Unmarshal([]byte(text), &spec); err != nil {
		return err
	}
	r, err := spec.role()
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		err := r.run(ctx, func() { limitBuffers(spec.SocketBuffer); close(ready) })
		if err != nil && ctx.Err() == nil {
			fmt.Fprintln(os.Stderr, err) // the parent adds the child's name
			os.Exit(1)                   // the main goroutine is blocked reading requests
		}
		ended <- err
	}()
	<-ready
	if _, err := fmt.Fprintln(out, "\nready"); err != nil { // a login script may have left its line open
		return err
	}
	replies := json.NewEncoder(out)
	for lines := bufio.NewScanner(in); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if len(words) == 0 || words[0] == "stop" {
			break
		}
		var answer reply
		if c, ok := r.(commander); ok && words[0] == "do" {
			var err error
			if answer, err = c.do(ctx, words[1:]); err != nil {
				answer.Error = err.Error()
			}
		} else {
			answer = replyOf(r.counters())
		}
		if err := replies.Encode(answer); err != nil {
			return err
		}
	}
	stop()
	return errors.Join(<-ended, replies.Encode(replyOf(r.counters())))
}

// A child is a child process with a role: on a host of the lab, or at a site.
type child struct {
	site *site // if it is not nil, the site's agent has the process, and knows it by id
	id   int

	*lab.Process
	name   string // for error messages
	in     io.WriteCloser
	out    *os.File
	lines  *bufio.Reader // of out
	stderr *tail         // end of its standard error

	ending atomic.Bool // it was told to exit
}

// A host launches processes.
type host interface {
	Name() string
	Launch(*exec.Cmd) (*lab.Process, error)
}

// startChild starts a child and waits until it is ready. The child inherits files
// as descriptors 3 and up.
func startChild(h host, spec childSpec, files ...*os.File) (*child, error) {
	return startWrapped(h, nil, spec, files...)
}

// startWrapped is startChild with a program that executes its arguments.
func startWrapped(h host, program []string, spec childSpec, files ...*os.File) (*child, error) {
	text, err := json.Marshal(spec)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	args := slices.Concat(program, []string{self}, ChildArgs)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), childEnv+"="+string(text))
	// stderr is added to the error if the child exits. The output of a data plane
	// that crashes is also copied to our own standard error in full.
	stderr := &tail{}
	cmd.Stderr = stderr
	if spec.Source == nil && spec.Trials == nil && spec.Transfer == nil {
		cmd.Stderr = io.MultiWriter(os.Stderr, stderr)
	}
	cmd.ExtraFiles = files
	return startCommand(h, cmd, strings.TrimSuffix(spec.name()+" on "+h.Name(), " on "), stderr, childTimeout)
}

// startCommand starts a command that runs a child, and waits until that is ready.
func startCommand(h host, cmd *exec.Cmd, name string, stderr *tail, timeout time.Duration) (*child, error) {
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	// Not StdoutPipe: Wait closes that as soon as the child exits, before the last
	// reply has been read.
	out, stdout, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd.Stdout = stdout
	p, err := h.Launch(cmd)
	stdout.Close()
	if err != nil {
		out.Close()
		return nil, err
	}
	c := &child{Process: p, name: name, in: in, out: out, lines: bufio.NewReader(out), stderr: stderr}
	for line := ""; line != "ready\n"; { // a login script may print other lines first
		if line, err = c.line(timeout); err != nil {
			err = c.explain(err)
			c.end()
			return nil, err
		}
	}
	return c, nil
}

// line reads one line from the child. It kills the child if none arrives within
// timeout.
func (c *child) line(timeout time.Duration) (string, error) {
	_ = c.out.SetReadDeadline(time.Now().Add(timeout)) // a closed pipe fails next
	line, err := c.lines.ReadString('\n')
	if errors.Is(err, os.ErrDeadlineExceeded) {
		fmt.Fprintf(c.stderr, "no answer within %v", timeout)
		c.Kill()
	}
	return line, err
}

// ask sends a request and returns the child's reply. It kills the child if none
// arrives within timeout.
func (c *child) ask(line string, timeout time.Duration) (r reply, err error) {
	if c.site != nil {
		return c.site.send(agentRequest{Ask: line, Child: c.id, Timeout: timeout})
	}
	if _, err = fmt.Fprintln(c.in, line); err == nil {
		var text string
		if text, err = c.line(timeout); err == nil {
			if err = json.Unmarshal([]byte(text), &r); err == nil && r.Error != "" {
				return r, fmt.Errorf("%s: %s", c.name, r.Error)
			}
		}
	}
	if err != nil {
		err = c.explain(err)
	}
	return r, err
}

// explain returns err with the child's name. If the child has exited, it returns
// the exit status and standard error instead.
func (c *child) explain(err error) error {
	select {
	case <-c.Done():
		return fmt.Errorf("%w%s", hasEnded(c.name, c.Wait()), c.stderr)
	case <-time.After(time.Second):
		return fmt.Errorf("%s: %w", c.name, err)
	}
}

// counters returns the child's current counters.
func (c *child) counters() (reply, error) { return c.ask("counters", childTimeout) }

// stop ends the child and returns its final counters.
func (c *child) stop() (reply, error) {
	defer c.end()
	c.ending.Store(true)
	r, err := c.ask("stop", childTimeout)
	if err != nil || c.site != nil {
		return r, err
	}
	return r, c.Wait()
}

// end kills the child if it still runs, and closes its pipe.
func (c *child) end() {
	c.ending.Store(true)
	if c.site != nil {
		_, _ = c.site.send(agentRequest{Kill: true, Child: c.id}) // without its agent the child ends too
		return
	}
	c.Kill()
	c.out.Close()
}

// hasEnded returns the error for a process that exited; err is its exit status.
func hasEnded(name string, err error) error {
	if err == nil {
		return errors.New(name + " has ended")
	}
	return fmt.Errorf("%s has ended: %w", name, err)
}

// watch calls lost if the child exits without having been told to.
func (c *child) watch(lost func(error)) {
	go func() {
		<-c.Done()
		if !c.ending.Load() {
			lost(fmt.Errorf("%w%s", hasEnded(c.name, c.Wait()), c.stderr))
		}
	}()
}
