package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
)

// stopTimeout is for a node, which stops its tasks first, and for the end of their processes.
const stopTimeout = time.Minute

// stop stops the nodes, workers first, and checks that no process or file remains.
func (w *walk) stop(ctx context.Context, s *stepRun) error {
	processes := w.swarm.Processes()
	var errs []error
	for _, m := range slices.Backward(w.machines) {
		if m.Started() {
			s.command(m.Name, "down")
		}
		errs = append(errs, m.Stop(stopTimeout))
	}
	seen, none, _ := eventually(ctx, stopTimeout, func(context.Context) (string, bool, error) {
		if processes = localswarm.Running(processes, w.swarm.Dir); len(processes) > 0 {
			return fmt.Sprintf("%d processes", len(processes)), false, nil
		}
		return "no process", true, nil
	})
	s.check("no process", seen, none)
	errs = append(errs, w.swarm.Close())
	_, err := os.Lstat(w.swarm.Dir)
	gone := errors.Is(err, os.ErrNotExist)
	s.check("no file", map[bool]string{true: "no file", false: w.swarm.Dir}[gone], gone)
	return errors.Join(errs...)
}
