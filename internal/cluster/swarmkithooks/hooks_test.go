package swarmkithooks

import (
	"context"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/moby/swarmkit/v2/agent/exec"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/ca/keyutils"
	swarmnode "github.com/moby/swarmkit/v2/node"
	"github.com/sirupsen/logrus"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// defaults are read before any test replaces them.
var defaults = map[string]struct{ is, was any }{
	// If SwarmKit renames this variable, the linker gives ours a zero and no error.
	"the agent's timeout":                    {dispatcherRPCTimeout, AgentTimeout},
	"the segment size":                       {wal.SegmentSizeBytes, int64(64_000_000)},
	"the interval of certificate requests":   {ca.GetCertRetryInterval, 2 * time.Second},
	"the longest pause between two renewals": {ca.RenewTLSExponentialBackoff.Max, time.Hour},
}

func TestDefaultsAreUnchanged(t *testing.T) {
	for name, d := range defaults {
		if d.is != d.was {
			t.Errorf("%s is %v, and was %v: check that its hook is still right and needed", name, d.is, d.was)
		}
	}
}

func TestFirstWrapperIsOutermost(t *testing.T) {
	prefix := func(s string) func(string) string { return func(next string) string { return s + next } }
	if got := chain([]func(string) string{prefix("a"), prefix("b")}, "c"); got != "abc" {
		t.Errorf("the order is %s", got)
	}
}

// called has the names of the hooks that SwarmKit has called.
var called sync.Map

func note(hook string) { called.Store(hook, true) }

var installSpies = sync.OnceFunc(func() {
	SetDefaults()
	DisableAgentTimeout()
	RouteLogs(logrus.InfoLevel, spyLog{})
	WrapKeyFormatter(func(next keyutils.Formatter) keyutils.Formatter { return spyFormatter{next} })
	WrapResolver(func(next resolver.Builder) resolver.Builder { return spyResolver{next} })
	InterceptClientCalls(func(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
		return func(ctx context.Context, m string, req, reply any, cc *grpc.ClientConn, f grpc.UnaryInvoker, o ...grpc.CallOption) error {
			note("client calls")
			return next(ctx, m, req, reply, cc, f, o...)
		}
	})
	InterceptClientStreams(func(next grpc.StreamClientInterceptor) grpc.StreamClientInterceptor {
		return func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, m string, f grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
			note("client streams")
			return next(ctx, d, cc, m, f, o...)
		}
	})
	InterceptServerCalls(func(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
		return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, f grpc.UnaryHandler) (any, error) {
			note("server calls")
			return next(ctx, req, info, f)
		}
	})
	InterceptServerStreams(func(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
		return func(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, f grpc.StreamHandler) error {
			note("server streams")
			return next(srv, s, info, f)
		}
	})
})

type spyLog struct{}

func (spyLog) Levels() []logrus.Level   { return logrus.AllLevels }
func (spyLog) Fire(*logrus.Entry) error { note("log"); return nil }

type spyFormatter struct{ keyutils.Formatter }

func (f spyFormatter) EncryptPEMBlock(data, key []byte) (*pem.Block, error) {
	note("key formatter")
	return f.Formatter.EncryptPEMBlock(data, key)
}

// A spyResolver adopts each connection.
type spyResolver struct{ resolver.Builder }

func (r spyResolver) Build(target resolver.Target, cc resolver.ClientConn, opts resolver.BuildOptions) (resolver.Resolver, error) {
	_, err := AdoptConn(cc, func(ctx context.Context, addr string) (net.Conn, error) {
		note("dialer")
		return new(net.Dialer).DialContext(ctx, "unix", addr)
	}, r)
	if err != nil {
		panic(err)
	}
	return r.Builder.Build(target, cc, opts)
}

func (spyResolver) Backoff(int) time.Duration { note("backoff"); return time.Millisecond }

// An idleExecutor gets no tasks.
type idleExecutor struct{ exec.Executor }

func (idleExecutor) Configure(context.Context, *swarmapi.Node) error         { return nil }
func (idleExecutor) SetNetworkBootstrapKeys([]*swarmapi.EncryptionKey) error { return nil }

func (idleExecutor) Describe(context.Context) (*swarmapi.NodeDescription, error) {
	return new(swarmapi.NodeDescription), nil
}

// A real manager goes through each hook, and has each part that this package takes from it.
func TestHooksAreCalled(t *testing.T) {
	installSpies()
	called.Clear()
	dir := t.TempDir()
	node, err := swarmnode.New(&swarmnode.Config{
		StateDir: dir, ListenControlAPI: filepath.Join(dir, "s"), ListenRemoteAPI: "127.0.0.1:0",
		Executor: idleExecutor{}, AutoLockManagers: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Start(context.WithoutCancel(t.Context())); err != nil {
		t.Fatal(err)
	}
	defer node.Stop(t.Context())
	absent := "passthrough:///" + filepath.Join(dir, "absent") // so that gRPC asks for a pause
	failing, err := grpc.NewClient(absent, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer failing.Close()
	failing.Connect()
	for _, hook := range []string{
		"log", "key formatter", "dialer", "backoff", "client calls", "server calls", "client streams", "server streams",
	} {
		eventually.True(t, "a call of the hook: "+hook, func() bool { _, ok := called.Load(hook); return ok })
	}
	m := node.Manager()
	eventually.NoError(t, "the restart supervisor", func() error { _, err := RestartSupervisor(m); return err })
	eventually.True(t, "the remote server", func() bool { return RemoteServer(m) != nil })
	if _, ok := RemoteServer(m).GetServiceInfo()["docker.swarmkit.v1.Raft"]; !ok {
		t.Error("the remote server does not serve raft")
	}
	if inner, peers, err := RaftParts(RaftNode(m)); err != nil || inner == nil || peers == nil {
		t.Errorf("raft's node is %v, and its transport %v: %v", inner, peers, err)
	}
	segments, _ := filepath.Glob(filepath.Join(dir, "raft", "wal*", "*.wal"))
	if !slices.ContainsFunc(segments, func(name string) bool { fi, err := os.Stat(name); return err == nil && fi.Size() == WALSegment }) {
		t.Errorf("none of the segments %v has %d bytes", segments, WALSegment)
	}
}
