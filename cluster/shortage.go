package cluster

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/moby/swarmkit/v2/agent/exec"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/model"
)

/* A full disk, and other shortages

SwarmKit takes each error of a task's start for its failure, and does not repeat a failed write.

The agent records its assignments in a database. If that fails it runs the new tasks, but never reports their
states. So they wait, and when there is room the agent gets a new session, which begins with all assignments. */

const (
	// roomInterval is the time between two checks whether a shortage has ended.
	roomInterval = time.Second
	// shortageReportInterval is the time between two reports of a waiting task. Each is a write to the managers' store.
	shortageReportInterval = 15 * time.Second
	// agentSpace is the free space in bytes at which the agent tries its database again.
	agentSpace = 1 << 20
)

var errUnrecorded = model.ShortageError{Err: errors.New("the node's disk is full, or was so a moment ago")}

// An assignmentStream brings the assignments of one session to the agent.
type assignmentStream struct {
	grpc.ClientStream
	cancel   context.CancelFunc // ends the session
	received bool               // RecvMsg has been called

	failed    atomic.Bool // the agent could not record some of these assignments
	repairing atomic.Bool // it could not in an earlier session, and has not got all of them again yet
}

// RecvMsg implements [grpc.ClientStream]. The agent calls it again when it has taken a message.
func (s *assignmentStream) RecvMsg(m any) error {
	if s.received {
		s.repairing.Store(false)
	}
	s.received = true
	err := s.ClientStream.RecvMsg(m)
	if err != nil {
		s.cancel()
	}
	return err
}

// incomplete reports whether the agent's database may lack tasks. s may be nil.
func (s *assignmentStream) incomplete() bool {
	return s != nil && (s.failed.Load() || s.repairing.Load())
}

// followAssignments returns the stream for the agent to use in a new session.
func (c *Cluster) followAssignments(stream grpc.ClientStream, cancel context.CancelFunc) grpc.ClientStream {
	s := &assignmentStream{ClientStream: stream, cancel: cancel}
	s.repairing.Store(c.tasks.assignments.Load().incomplete())
	c.tasks.assignments.Store(s)
	return s
}

// assignmentsFailed ends the agent's session as soon as the disk has room.
func (c *Cluster) assignmentsFailed() {
	s := c.tasks.assignments.Load()
	if s == nil || s.failed.Swap(true) {
		return
	}
	go func() {
		defer s.cancel()
		for backoff.Sleep(s.Context(), roomInterval) {
			if reserve.Check(c.cfg.StateDir, agentSpace) == nil {
				return
			}
		}
	}()
}

// untilRoom repeats a step of a task's start while the node is short of something. Now and then it returns the
// reason as a temporary error: SwarmKit shows that, and calls again.
func (tc *taskController) untilRoom(ctx context.Context, step func(context.Context) error) error {
	for {
		err := step(ctx)
		if !isShortage(err) {
			return err
		}
		if time.Since(tc.shortageReported) >= shortageReportInterval {
			tc.shortageReported = time.Now()
			return exec.MakeTemporary(err)
		}
		if !backoff.Sleep(ctx, roomInterval) {
			return ctx.Err()
		}
	}
}

func isShortage(err error) bool { return errors.As(err, new(model.ShortageError)) }

// checkRecorded returns a shortage if the agent may be unable to report the states of a task that has not run yet.
func (tc *taskController) checkRecorded(context.Context) error {
	isNew := !tc.prepared && !tc.adopt
	if isNew && tc.e.c.tasks.assignments.Load().incomplete() {
		return errUnrecorded
	}
	return nil
}
