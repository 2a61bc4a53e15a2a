package protocol

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
)

// Version is the version of the messages between shim and node. A shim
// outlives its node, and the next node may have another version of ovnd. A node answers
// "gone" to shims with another protocol version, which ends their commands.
const Version = 3

// An AttachMessage is a shim's first message on a connection. Its descriptors are all queues, beginning with the first
// interface, then the resolver's UDP and TCP sockets, the socket for Inside, and the command's pidfd.
type AttachMessage struct {
	Version    int               `json:"version"`
	ID         string            `json:"id"`
	Token      string            `json:"token"`
	Interfaces []model.Interface `json:"interfaces"`
	Resolver   bool              `json:"resolver,omitempty"`    // has the resolver's two sockets
	Inside     []netip.Addr      `json:"inside,omitempty"`      // see Resolver.Servers
	Sockets    bool              `json:"sockets,omitempty"`     // the shim answers NodeSockets
	AnySocket  bool              `json:"any_socket,omitempty"`  // the shim answers NodeSocket
	HoldsDir   bool              `json:"holds_dir,omitempty"`   // the shim takes NodeDir
	HoldsMore  bool              `json:"holds_more,omitempty"`  // the shim takes NodeHold
	SharesPIDs bool              `json:"shares_pids,omitempty"` // the sandbox has namespaces, but no PID namespace
	State      CommandState      `json:"state"`
}

// A CommandState is the state of a sandbox's command.
type CommandState struct {
	Started time.Time   `json:"started,omitzero"`
	PIDFD   bool        `json:"pidfd,omitempty"` // has a descriptor of the command
	Exit    *ExitStatus `json:"exit,omitempty"`  // set when no process runs
}

// An ExitStatus describes how a process ended.
type ExitStatus struct {
	Code       int       `json:"code"`             // 128 + Signal if a signal ended it
	Signal     int       `json:"signal,omitempty"` // 0: no signal ended it
	Error      string    `json:"error,omitempty"`  // why it did not start, or why it was ended
	FinishedAt time.Time `json:"finished_at"`
}

func (a *AttachMessage) descriptors() int {
	n := 0
	for i := range a.Interfaces {
		n += a.Interfaces[i].Queues
	}
	if a.Resolver {
		n += ResolverSockets
	}
	if len(a.Inside) > 0 {
		n++
	}
	if a.State.PIDFD {
		n++
	}
	return n
}

// ParseAttach decodes and checks an AttachMessage that came with n descriptors.
func ParseAttach(b []byte, n int) (AttachMessage, error) {
	var m AttachMessage
	if err := json.Unmarshal(b, &m); err != nil {
		return AttachMessage{}, fmt.Errorf("decode attach message: %w", err)
	}
	if m.Version != Version {
		return AttachMessage{}, fmt.Errorf("%w: it speaks version %d of the sandbox protocol, the node speaks %d",
			ErrGone, m.Version, Version)
	}
	if err := validateID(m.ID); err != nil {
		return AttachMessage{}, err
	}
	if m.Token == "" || len(m.Token) > MaxToken {
		return AttachMessage{}, errors.New("token is missing or too long")
	}
	if err := validateInterfaces(m.Interfaces); err != nil {
		return AttachMessage{}, err
	}
	if len(m.Inside) > 0 && !m.Resolver {
		return AttachMessage{}, errors.New("the message has name servers, but the resolver is missing")
	}
	if len(m.Inside) > MaxServers || !allValid(m.Inside) {
		return AttachMessage{}, fmt.Errorf("name servers %v: expected at most %d valid addresses", m.Inside, MaxServers)
	}
	if want := m.descriptors(); want != n {
		return AttachMessage{}, fmt.Errorf("the message announces %d descriptors, but carries %d", want, n)
	}
	return m, nil
}

func allValid(addrs []netip.Addr) bool {
	return !slices.ContainsFunc(addrs, func(a netip.Addr) bool { return !a.IsValid() })
}

// An EventKind is the kind of a ShimMessage.
type EventKind string

// Kinds of messages from an attached shim to its node.
const (
	EventStarted    EventKind = "started"     // the command runs: Time, its pidfd
	EventExited     EventKind = "exited"      // no process runs: Exit; expects an ack
	EventExecuted   EventKind = "executed"    // Exec runs: its pidfd
	EventExecFailed EventKind = "exec-failed" // Exec did not start: Exit has code and error
	EventExecExited EventKind = "exec-exited" // Exec ended: Exit
	EventSockets    EventKind = "sockets"     // TCP sockets of the sandbox's network, as many as there are
)

// A ShimMessage is a message from an attached shim to its node.
type ShimMessage struct {
	Kind EventKind   `json:"kind"`
	Exec uint64      `json:"exec,omitempty"`
	Time time.Time   `json:"time,omitzero"`
	Exit *ExitStatus `json:"exit,omitempty"`
	// Errno is the cause of EventExecFailed; 0 if it has none, or the shim is of an earlier version.
	Errno syscall.Errno `json:"errno,omitempty"`
}

// ExecFailed returns the message for a process of Exec that did not start.
func ExecFailed(id uint64, err error) ShimMessage {
	return ShimMessage{Kind: EventExecFailed, Exec: id, Exit: new(NotStarted(err)), Errno: ErrnoOf(err)}
}

// ParseShimMessage decodes and checks an ShimMessage that came with n descriptors.
func ParseShimMessage(b []byte, n int) (m ShimMessage, err error) {
	if err := json.Unmarshal(b, &m); err != nil {
		return ShimMessage{}, fmt.Errorf("decode message of an init: %w", err)
	}
	var exec, exit bool
	files := 0
	switch m.Kind {
	case EventStarted:
		files = 1
	case EventExecuted:
		exec, files = true, 1
	case EventExited:
		exit = true
	case EventExecFailed, EventExecExited:
		exec, exit = true, true
	case EventSockets:
		files = min(n, sockets.Batch)
	default:
		return ShimMessage{}, fmt.Errorf("message of an init has unknown kind %q", m.Kind)
	}
	if exec != (m.Exec != 0) || exit != (m.Exit != nil) || n != files {
		return ShimMessage{}, fmt.Errorf("malformed message %q of an init: Exec is %d, Exit is %v, and it has %d of %d descriptors", m.Kind, m.Exec, m.Exit, n, files)
	}
	return m, nil
}

// A NodeKind is the kind of a NodeMessage.
type NodeKind string

// Kinds of messages from a node to a shim. The first three answer its AttachMessage.
const (
	NodeAttached NodeKind = "attached" // the devices are connected
	NodeRefused  NodeKind = "refused"  // not now; in answer to the first attachment: never
	NodeGone     NodeKind = "gone"     // the node will never know the sandbox
	NodeGoodbye  NodeKind = "goodbye"  // the node is shutting down
	NodeExec     NodeKind = "exec"     // run a command as Exec; descriptors: its standard files, and a memfd with an ExecCommand
	NodeSignal   NodeKind = "signal"   // send Signal to Exec, or to the command
	NodeStop     NodeKind = "stop"     // the same, and kill everything after Grace
	NodeAck      NodeKind = "ack"      // the node has the exit status
	NodeConsole  NodeKind = "console"  // the console of a new node; descriptors: standard files
	NodeResize   NodeKind = "resize"   // set the terminal's size to Rows and Columns
	NodeSockets  NodeKind = "sockets"  // provide TCP sockets; only for a shim with that option
	NodeSocket   NodeKind = "socket"   // open a socket of Family and Type, and send it on the descriptor; only with AnySocket
	NodeDir      NodeKind = "dir"      // the descriptor is the new directory of the node's socket; only with HoldsDir
	NodeHold     NodeKind = "hold"     // keep the descriptors as the queues of Interface, or close its queues if it has none; only with HoldsMore
)

// A NodeMessage is a message from a node to a shim.
type NodeMessage struct {
	Kind   NodeKind      `json:"kind"`
	Text   string        `json:"text,omitempty"` // the reason
	Exec   uint64        `json:"exec,omitempty"`
	Signal int           `json:"signal,omitempty"`
	Grace  time.Duration `json:"grace,omitempty"`

	Rows    uint16 `json:"rows,omitempty"`
	Columns uint16 `json:"columns,omitempty"`

	Family int `json:"family,omitempty"`
	Type   int `json:"type,omitempty"`

	Interface model.Interface `json:"interface,omitzero"`
}

// An ExecCommand is a command to execute. It may be longer than a message.
type ExecCommand struct {
	Args, Env []string
	Dir       string
	TTY       bool
	User      string
}

// Descriptors of a NodeExec: the standard files, and the command's.
const (
	StdFiles  = 3
	execFiles = StdFiles + 1
)

// MaxSignal is the kernel's _NSIG.
const MaxSignal = 64

// parseNodeMessage decodes and checks a NodeMessage that came with n descriptors.
func parseNodeMessage(b []byte, n int) (m NodeMessage, err error) {
	if err := json.Unmarshal(b, &m); err != nil {
		return NodeMessage{}, fmt.Errorf("decode message of the node: %w", err)
	}
	files := 0
	valid := true
	switch m.Kind {
	case NodeAttached, NodeRefused, NodeGone, NodeGoodbye, NodeAck, NodeResize, NodeSockets:
	case NodeSocket, NodeDir:
		files = 1
	case NodeHold:
		files = m.Interface.Queues
	case NodeConsole:
		files = StdFiles
	case NodeSignal, NodeStop:
		valid = m.Signal > 0 && m.Signal <= MaxSignal && m.Grace >= 0
	case NodeExec:
		valid = m.Exec != 0
		files = execFiles
	default:
		return NodeMessage{}, fmt.Errorf("message of the node has unknown kind %q", m.Kind)
	}
	if !valid || n != files {
		return NodeMessage{}, fmt.Errorf("malformed message %q of the node: Signal is %d, Grace is %v, Exec is %d, and it has %d of %d descriptors",
			m.Kind, m.Signal, m.Grace, m.Exec, n, files)
	}
	return m, nil
}

// A ControlKind is the kind of a ControlMessage.
type ControlKind string

// Kinds of messages from a shim to its Run, or to its Child.
const (
	ControlNotice  ControlKind = "notice"  // Text is for the user
	ControlReady   ControlKind = "ready"   // a task's shim runs
	ControlFailed  ControlKind = "failed"  // the command did not start: Code, Text
	ControlNoProc  ControlKind = "noproc"  // /proc cannot be mounted; no process was started
	ControlStopped ControlKind = "stopped" // the command stopped by Signal
	ControlExited  ControlKind = "exited"  // the command ended: Code, Signal, Terminal
	ControlDrains  ControlKind = "drains"  // no process runs; the shim stays to deliver sent data
)

// Kinds of messages from a Run to its shim.
const (
	ControlSignal ControlKind = "signal" // send Signal to the command
	ControlGroup  ControlKind = "group"  // send Signal to the command's process group
	ControlResume ControlKind = "resume" // continue the command, with the Terminal if set
	ControlEnd    ControlKind = "end"    // end the command
	ControlMounts ControlKind = "mounts" // the descriptors are the mounts that other containers lend, in order
)

// A ControlMessage is sent between Run and the shim that it started. Both are the same
// binary, so it needs no version.
type ControlMessage struct {
	Kind   ControlKind `json:"kind"`
	Code   int         `json:"code,omitempty"`
	Signal int         `json:"signal,omitempty"`
	// Terminal, in exited: the terminal's foreground is a process group of the sandbox.
	// In resume: make the command the foreground.
	Terminal bool   `json:"terminal,omitempty"`
	Text     string `json:"text,omitempty"`
	// Errno is the cause of ControlFailed, if it has one.
	Errno syscall.Errno `json:"errno,omitempty"`
}

// EndGrace is the time between SIGTERM and SIGKILL, as with `docker stop`. Tests change
// it.
var EndGrace = 10 * time.Second

// ResolverSockets is the number of sockets of a Resolver.
const ResolverSockets = 2

// MaxServers is the number of name servers that the C library reads from a resolv.conf.
const MaxServers = 3
