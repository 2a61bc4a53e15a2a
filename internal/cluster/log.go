package cluster

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/sirupsen/logrus"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/disk/reserve"
)

// routeLogs redirects the logs of SwarmKit and libnetwork to log. Their logger
// is global, so the latest Cluster gets all entries. It calls sessionFailed when the
// agent cannot open a session.
func routeLogs(log *slog.Logger, sessionFailed func(error)) {
	level := logrus.WarnLevel
	if log.Enabled(context.Background(), slog.LevelDebug) {
		level = logrus.DebugLevel
	}
	swarmkithooks.RouteLogs(level, logHook{log.Handler(), sessionFailed, rate.NewLimiter(rate.Every(sendFailureInterval), 1)})
}

// grpcLog passes gRPC's errors to the active Cluster's log, at debug level: gRPC logs each refused
// connection as an error. SwarmKit logs the important ones again, with their context.
type grpcLog struct{}

func (grpcLog) Write(b []byte) (int, error) {
	if c := active.Load(); c != nil {
		c.log.Debug("grpc", "error", strings.TrimSpace(string(b)))
	}
	return len(b), nil
}

// A logHook is a logrus hook that passes entries to an slog handler.
type logHook struct {
	h             slog.Handler
	sessionFailed func(error)
	sendFailures  *rate.Limiter
}

// sendFailureInterval is the least time between two warnings that a raft message has failed. A manager sends an absent
// one a message each second.
const sendFailureInterval = 30 * time.Second

func (logHook) Levels() []logrus.Level { return logrus.AllLevels }

// Fire implements [logrus.Hook].
func (l logHook) Fire(e *logrus.Entry) error {
	if err, ok := e.Data[logrus.ErrorKey].(error); ok && e.Message == "agent: session failed" {
		l.sessionFailed(err)
	}
	if c := active.Load(); c != nil {
		c.noticeFailure(e)
	}
	ctx := e.Context
	if ctx == nil {
		ctx = context.Background()
	}
	level := slogLevel(e.Level)
	if benign(e) || e.Message == "error receiving response" && !l.sendFailures.Allow() {
		level = slog.LevelDebug
	}
	if !l.h.Enabled(ctx, level) {
		return nil
	}
	r := slog.NewRecord(e.Time, level, "swarmkit: "+e.Message, 0)
	for k, v := range e.Data {
		r.AddAttrs(slog.Any(k, v))
	}
	// logrus would print an error to standard error, which is the same log. On a stalled disk that blocks the caller,
	// so heartbeats would stop, and the leader would replace the node's tasks.
	_ = l.h.Handle(ctx, r)
	return nil
}

// noticeFailure reacts to failed writes, which SwarmKit only logs.
func (c *Cluster) noticeFailure(e *logrus.Entry) {
	err, _ := e.Data[logrus.ErrorKey].(error)
	fault := reserve.Blame(c.cfg.StateDir, err)
	if fault == nil {
		return
	}
	switch e.Message {
	case "raft node stopped":
		c.raftStopped(fault)
	case "failed to synchronize worker assignments", "failed to update worker assignments":
		c.assignmentsFailed()
	}
}

// benign recognises errors that SwarmKit logs although nothing is wrong. A restarted
// manager finds that its cluster object exists. While a manager starts or stops, its
// dispatcher briefly rejects its own agent. A restarted node finds that tasks have
// ended. A node that joins asks an absent manager five times a second, and the runner logs
// it once. While a network or service is being removed, the allocator looks for it again and
// again, and it retries a task that waits for its volumes. It looks for the node of an ended task
// that never had one.
func benign(e *logrus.Entry) bool {
	if e.Message == "error creating cluster object" || strings.TrimSuffix(e.Message, volumes.NoNode) == "error reallocating node " || strings.Contains(e.Message, ": could not find service ") {
		return true
	}
	if e.Message == "ignoring task update with invalid desired state" { // see markIfStopped
		return true
	}
	if e.Message == "healthcheck failed" { // BuildKit's, if a client leaves during a check; it reports a second one as fatal
		return true
	}
	err, ok := e.Data[logrus.ErrorKey].(error)
	if e.Message == "status reporter failed to report status to agent" { // once for each task when SwarmKit restarts
		return errors.Is(err, context.Canceled)
	}
	if e.Message == "error removing de-assigned task" { // the successor of a resumed task goes before its node has got it
		return ok && err.Error() == "bucket not found"
	}
	if e.Message == "update failed" { // the update has come to a slot whose task was replaced meanwhile
		return ok && (strings.HasSuffix(err.Error(), "not found while trying to shut it down") || strings.Contains(err.Error(), "was already shut down"))
	}
	return ok && (strings.HasPrefix(err.Error(), "could not find network allocator state for network ") ||
		strings.HasSuffix(err.Error(), "dispatcher is stopped") || errors.As(err, new(lostError)) || errors.Is(err, volumes.ErrHeld) || errors.Is(err, errAddrTaken) ||
		e.Message == "failed to retrieve remote root CA certificate" && managerAway(err))
}

// slogLevel lowers SwarmKit's levels by one. Its info entries are steps of a start, and
// most of its errors are peers that are briefly unreachable. Run returns the errors that
// end the node.
func slogLevel(l logrus.Level) slog.Level {
	switch l {
	case logrus.PanicLevel, logrus.FatalLevel:
		return slog.LevelError
	case logrus.ErrorLevel, logrus.WarnLevel:
		return slog.LevelWarn
	default:
		return slog.LevelDebug
	}
}
