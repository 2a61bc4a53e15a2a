package swarmkithooks

import (
	"io"
	"time"

	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/ca/keyutils"
	"github.com/sirupsen/logrus"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"google.golang.org/grpc/grpclog"

	"github.com/ovnd/ovnd/internal/tcp/liveness"
)

const (
	// WALSegment is the size of a segment of etcd's write-ahead log, which preallocates two. etcd's default of 64 MB is
	// for databases; a swarm's state has some kilobytes. An entry may be larger than a segment.
	WALSegment = 8 << 20
	// CertRetryInterval is the time between SwarmKit's five attempts to get its first certificate, which it makes whatever
	// the answer. Its default of two seconds is too long for a user with a wrong token.
	CertRetryInterval = 200 * time.Millisecond
)

// SetDefaults sets the segment size of the write-ahead log, and the pauses between requests for a certificate.
func SetDefaults() {
	wal.SegmentSizeBytes = WALSegment
	ca.GetCertRetryInterval = CertRetryInterval
	// After the five attempts of a renewal, SwarmKit would pause for up to an hour.
	renewals := &ca.RenewTLSExponentialBackoff
	renewals.Base, renewals.Factor, renewals.Max = liveness.MinPause, liveness.MaxPause, liveness.Timeout
}

// WrapKeyFormatter wraps the formatter with which SwarmKit encrypts the node's key. SwarmKit has no other hook between
// its choice of a new unlock key and the first file that needs that key.
func WrapKeyFormatter(wrap func(next keyutils.Formatter) keyutils.Formatter) {
	keyutils.Default = wrap(keyutils.Default)
}

// RouteGRPCErrors sends the errors of gRPC's global logger to w, and discards its other messages.
func RouteGRPCErrors(w io.Writer) {
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, w))
}

// RouteLogs sends the log entries of SwarmKit, up to level, only to hook. SwarmKit uses the standard logger of logrus,
// and reports some failures only there. A later call replaces the hook.
func RouteLogs(level logrus.Level, hook logrus.Hook) {
	hooks := make(logrus.LevelHooks)
	hooks.Add(hook)
	logrus.SetOutput(io.Discard)
	logrus.SetLevel(level)
	logrus.StandardLogger().ReplaceHooks(hooks)
}
