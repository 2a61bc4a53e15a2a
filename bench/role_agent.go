package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/internal/lab"
)

// In a run between two machines, an agent on each starts the children and relays their lines. Data planes run in the
// machine's own network. Their TUN device is in new namespaces, where a further agent runs the traffic:
//
//	benchmark ─ agent ┬ data plane ═══ real link ═══ data plane ┬ agent ─ ssh ─ benchmark
//	                  └ agent ─ source              sink ─ agent ┘
//
// An agent writes no file. It ends with its standard input, and so do its children.

// agentArg follows ChildArgs for the agent of a machine, since ssh passes no environment on.
const agentArg = "agent"

// agentSilence is how long the agent of a machine waits for a request. A broken connection may never end its input.
const agentSilence = 20 * time.Second

// An agentSpec configures an agent. With an address it runs in new namespaces, and sends the queues of a TUN device to firstFile.
type agentSpec struct {
	Addr   netip.Addr `json:"addr,omitzero"`
	MTU    int        `json:"mtu,omitempty"`
	Queues int        `json:"queues,omitempty"`
}

// An agentRequest has one command. Without any it only shows that the benchmark is still there.
type agentRequest struct {
	Describe bool          `json:"describe,omitempty"` // the answer is a description
	Listen   *listenSpec   `json:"listen,omitempty"`   // replaces the ports that answer probes
	Probe    *probeSpec    `json:"probe,omitempty"`    // the answer is the address that the other end has seen
	Reached  bool          `json:"reached,omitempty"`  // the answer is the address of this machine at which probes arrive
	Start    *childSpec    `json:"start,omitempty"`    // as Child, with the queues of the agent Device
	Ask      string        `json:"ask,omitempty"`      // for Child
	Kill     bool          `json:"kill,omitempty"`     // Child
	Child    int           `json:"child,omitempty"`
	Device   int           `json:"device,omitempty"`
	Timeout  time.Duration `json:"timeout,omitempty"` // of Ask
}

// A description is what an agent says about its machine.
type description struct {
	Version string // as in a report
	Number  string // as "ovnd version" prints it
	Machine report.Machine
	Workers int // the default
}

type agentRole struct {
	spec     agentSpec
	silence  *time.Timer // nil in new namespaces
	children map[int]*child
	queues   map[int][]*os.File // by the agent that has created them
	prober   *prober
}

func newAgentRole(spec agentSpec) *agentRole {
	return &agentRole{spec: spec, children: make(map[int]*child), queues: make(map[int][]*os.File)}
}

func (r *agentRole) run(ctx context.Context, ready func()) error {
	if !r.spec.Addr.IsValid() {
		r.silence = time.AfterFunc(agentSilence, func() { os.Exit(1) })
	} else if err := r.spec.sendDevice(); err != nil {
		return fmt.Errorf("TUN device: %w (see \"ovnd doctor\")", err)
	}
	ready()
	<-ctx.Done()
	return nil
}

func (*agentRole) counters() traffic.Counters { return traffic.Counters{} }

func (r *agentRole) do(_ context.Context, args []string) (answer reply, err error) {
	if r.silence != nil {
		r.silence.Stop()
		defer r.silence.Reset(agentSilence)
	}
	var q agentRequest
	if err := json.Unmarshal([]byte(strings.Join(args, " ")), &q); err != nil {
		return answer, err
	}
	var result any
	switch c := r.children[q.Child]; {
	case q.Describe:
		result = describeMachine()
	case q.Listen != nil:
		r.prober.close()
		r.prober, err = listenForProbes(*q.Listen)
	case q.Probe != nil && r.prober != nil:
		result = r.prober.probe(*q.Probe)
	case q.Reached && r.prober != nil:
		result = r.prober.reached.Load()
	case q.Start != nil:
		err = r.start(q.Child, *q.Start, q.Device)
	case q.Ask != "" && c != nil:
		return r.relay(c, q)
	case q.Ask != "":
		err = errors.New("the process has ended")
	case q.Kill && c != nil:
		c.end()
		delete(r.children, q.Child)
	}
	text, _ := json.Marshal(result) // all results can be encoded
	answer.Text = string(text)
	return answer, err
}

// relay asks a child, and adds CPU times to the answer.
func (r *agentRole) relay(c *child, q agentRequest) (reply, error) {
	answer, err := c.ask(q.Ask, q.Timeout)
	if err != nil {
		return answer, err
	}
	answer.CPU, _ = c.CPU() // it may have ended with this answer
	answer.Busy, err = hostBusy()
	return answer, err
}

func (r *agentRole) start(id int, spec childSpec, device int) (err error) {
	queues := r.queues[device]
	delete(r.queues, device)
	defer closeFiles(queues)
	var c *child
	if spec.Agent == nil {
		c, err = startChild(thisMachine{}, spec, queues...)
	} else {
		c, r.queues[id], err = startInNamespaces(spec)
	}
	if err == nil {
		r.children[id] = c
	}
	return err
}

// thisMachine launches processes in the network of this process, or with namespaces as root of new ones.
type thisMachine struct{ namespaces bool }

func (thisMachine) Name() string { return "" }

func (m thisMachine) Launch(cmd *exec.Cmd) (*lab.Process, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if !m.namespaces {
		return lab.Launch(cmd)
	}
	cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET
	cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
	cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	p, err := lab.Launch(cmd)
	if err != nil {
		return nil, fmt.Errorf("new user and network namespaces: %w (see \"ovnd doctor\")", err)
	}
	return p, nil
}

// startInNamespaces starts an agent there, and returns the queues of its device.
func startInNamespaces(spec childSpec) (c *child, queues []*os.File, err error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	files := []*os.File{os.NewFile(uintptr(ends[0]), "queues"), os.NewFile(uintptr(ends[1]), "queues")}
	defer closeFiles(files)
	if c, err = startChild(thisMachine{namespaces: true}, spec, files[1]); err != nil {
		return nil, nil, err
	}
	fds, err := receiveRights(ends[0], spec.Agent.Queues) // the agent has sent them before it was ready
	if err != nil {
		c.end()
		return nil, nil, err
	}
	for _, fd := range fds {
		queues = append(queues, os.NewFile(uintptr(fd), "tun"))
	}
	return c, queues, nil
}

func receiveRights(socket, count int) ([]int, error) {
	rights := make([]byte, unix.CmsgSpace(4*count))
	_, n, _, _, err := unix.Recvmsg(socket, make([]byte, 1), rights, unix.MSG_CMSG_CLOEXEC|unix.MSG_DONTWAIT)
	if err != nil {
		return nil, os.NewSyscallError("recvmsg", err)
	}
	messages, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) != 1 {
		return nil, errors.Join(errors.New("no descriptors have arrived"), err)
	}
	return unix.ParseUnixRights(&messages[0])
}

func (s agentSpec) sendDevice() error {
	queues, err := tun.Create("ov0", s.MTU, s.Queues)
	if err != nil {
		return err
	}
	defer closeFiles(queues)
	link, err := netlink.LinkByName("ov0")
	if err != nil {
		return err
	}
	addr, _ := netlink.ParseAddr(netip.PrefixFrom(s.Addr, innerSubnet.Bits()).String()) // it is valid
	fds := make([]int, len(queues))
	for i, q := range queues {
		fds[i] = int(q.Fd())
	}
	return errors.Join(netlink.AddrAdd(link, addr), netlink.LinkSetUp(link), unix.Sendmsg(firstFile, []byte{0}, unix.UnixRights(fds...), nil, 0))
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}
