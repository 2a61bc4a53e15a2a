// Package demo runs the walk-through of Docker's overlay networks: three nodes on this
// machine, a network and services. It compares what tasks and clients see with the
// expected results. It runs real `ovnd` processes.
package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
)

// Config configures a demo.
type Config struct {
	// Self is the path of the ovnd program.
	Self string
	// Out receives the steps while they run; nil: no output. Width is its number of
	// columns; 0: 100.
	Out   io.Writer
	Width int
	// Keep leaves the nodes and their state when the demo ends, unless it is
	// interrupted.
	Keep bool
	// Wire, from [Isolate], makes the network encrypted: the demo captures the packets
	// between the nodes from it. nil: a plain network. Run closes Wire.
	Wire *os.File
	// TUN is the value of `up --tun` for each node. Bare is set if the tasks will have
	// no namespaces: the demo then leaves out the steps that need them.
	TUN  string
	Bare bool
}

// errInterrupted is returned if the demo's context ends.
var errInterrupted = errors.New("interrupted")

// stepTimeout limits a step. It is much longer than any step takes, even on a busy
// machine.
const stepTimeout = 2 * time.Minute

// Run runs the demo and returns its report. It leaves no process and no file behind,
// unless Keep is set. It returns an error if the demo could not start or was
// interrupted; failed checks are in the report.
func Run(ctx context.Context, cfg Config) (Report, error) {
	w, err := newWalk(cfg)
	if err != nil {
		return Report{}, err
	}
	if cfg.Wire != nil {
		w.wire = listen(cfg.Wire)
		defer w.wire.close()
	}
	r := newRunner(cfg.Out, cfg.Width)
	r.report.Program, r.report.StateDir = image, w.swarm.Dir
	for _, m := range w.machines {
		r.report.Nodes = append(r.report.Nodes, Node{Name: m.Name, Address: m.Addr.Addr(), StateDir: m.StateDir})
	}
	r.header(w)
	for _, s := range w.steps() {
		r.do(ctx, s)
	}
	if cfg.Keep && ctx.Err() == nil {
		return r.end(), w.swarm.Keep()
	}
	// Clean up after an interrupted demo, too.
	r.interrupted = false
	r.broken = ""
	r.do(context.WithoutCancel(ctx), step{title: "Stop: nothing is left behind", run: w.stop})
	if ctx.Err() != nil {
		return r.end(), errInterrupted
	}
	return r.end(), nil
}

// newWalk chooses addresses, a port and a directory.
func newWalk(cfg Config) (*walk, error) {
	swarm, err := localswarm.New(localswarm.Config{Self: cfg.Self, Prefix: "ovnd-demo-"})
	if err != nil {
		return nil, fmt.Errorf("demo: %w", err)
	}
	w := &walk{cfg: cfg, swarm: swarm}
	if err := w.chooseAddresses(); err != nil {
		return nil, errors.Join(err, swarm.Close())
	}
	return w, nil
}
