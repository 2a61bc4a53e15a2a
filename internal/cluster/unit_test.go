package cluster

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/api/types/events"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/sirupsen/logrus"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

func testNetwork(id, name string) *swarmapi.Network {
	return &swarmapi.Network{
		ID:          id,
		Spec:        swarmapi.NetworkSpec{Annotations: swarmapi.Annotations{Name: name}},
		DriverState: &swarmapi.Driver{Name: "overlay", Options: map[string]string{"com.docker.network.driver.overlay.vxlanid_list": "4100"}},
		IPAM:        &swarmapi.IPAMOptions{Configs: []*swarmapi.IPAMConfig{{Subnet: "10.0.4.0/24", Gateway: "10.0.4.1"}}},
	}
}

func TestResolveAddr(t *testing.T) {
	for in, want := range map[string]string{
		"192.0.2.1":           "192.0.2.1:2377",
		"192.0.2.1:99":        "192.0.2.1:99",
		"2001:db8::1":         "[2001:db8::1]:2377",
		"[2001:db8::1]:99":    "[2001:db8::1]:99",
		"::ffff:192.0.2.1":    "192.0.2.1:2377",
		"192.0.2.1:x":         "",
		"192.0.2.1:65536":     "",
		"no-such-interface":   "",
		"no-such-interface:1": "",
		"":                    "",
	} {
		got, err := ResolveAddr(in, statedir.DefaultSwarmPort)
		if want == "" && err == nil || want != "" && (err != nil || got.String() != want) {
			t.Errorf("%q: %v, %v, want %q", in, got, err, want)
		}
	}
	for in, want := range map[string]string{"m": "m:2377", "m:1": "m:1", "::1": "[::1]:2377", "[::1]": "[::1]:2377", "[::1]:7": "[::1]:7"} {
		if got := statedir.ManagerAddr(in); got != want {
			t.Errorf("ManagerAddr(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestCompleteAddrs(t *testing.T) {
	ap := netip.MustParseAddrPort
	for _, tt := range []struct{ listen, advertise, wantListen, wantAdvertise string }{
		{"127.0.0.2:2377", "127.0.0.2:2377", "127.0.0.2:2377", "127.0.0.2:2377"},
		{"127.0.0.2:99", "", "127.0.0.2:99", "127.0.0.2:99"},
		{"", "127.0.0.2:99", "127.0.0.2:99", "127.0.0.2:99"},
		{"", "127.0.0.2:0", "127.0.0.2:2377", "127.0.0.2:2377"},
		{"0.0.0.0:99", "127.0.0.2:0", "0.0.0.0:99", "127.0.0.2:99"},
		{"[::1]:0", "", "[::1]:2377", "[::1]:2377"},
	} {
		var sc startConfig
		if tt.listen != "" {
			sc.ListenAddr = ap(tt.listen)
		}
		if tt.advertise != "" {
			sc.AdvertiseAddr = ap(tt.advertise)
		}
		if err := sc.completeAddrs(); err != nil || sc.ListenAddr.String() != tt.wantListen || sc.AdvertiseAddr.String() != tt.wantAdvertise || sc.DataPathAddr != sc.AdvertiseAddr.Addr() {
			t.Errorf("%+v: %+v, %v", tt, sc, err)
		}
	}
	var sc startConfig // no settings: any address, with the default port
	if err := sc.completeAddrs(); err != nil || !sc.AdvertiseAddr.IsValid() || sc.AdvertiseAddr.Addr().IsUnspecified() || sc.AdvertiseAddr.Port() != statedir.DefaultSwarmPort {
		t.Errorf("nothing said: %+v, %v", sc, err)
	}
}

func TestState(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	d, err := openState(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer d.close()
	if _, err := openState(dir); err == nil || !strings.Contains(err.Error(), "is in use by another ovnd") {
		t.Errorf("second open: %v", err)
	}
	sc := startConfig{ListenAddr: netip.MustParseAddrPort("127.0.0.2:99"), DataPathPort: 4790, Joining: "m:1", joinToken: "secret"}
	if err := d.save(func() startConfig { return sc }); err != nil {
		t.Fatal(err)
	}
	got, err := d.load()
	sc.joinToken = ""
	if err != nil || got.ListenAddr != sc.ListenAddr || got.DataPathPort != 4790 || got.Joining != "m:1" || got.joinToken != "" {
		t.Errorf("load: %+v, %v", got, err)
	}
	for _, f := range []string{"state.json", "mine"} {
		if err := os.WriteFile(d.file(f), []byte(`[{"node_id":"a","addr":"127.0.0.2:99"},{"node_id":"b","addr":"127.0.0.3:99"}]`), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.forgetSelf(sc.ListenAddr); err != nil {
		t.Fatal(err)
	}
	if data, _ := os.ReadFile(d.file("state.json")); strings.Contains(string(data), "127.0.0.2") || !strings.Contains(string(data), "127.0.0.3:99") {
		t.Errorf("peers: %s", data)
	}
	if err := d.clear(startConfig{}); err != nil {
		t.Fatal(err)
	}
	if d.has("state.json") || d.has(startFile) || !d.has("mine") || !d.has(lockFile) {
		t.Error("clear removed too much or too little")
	}
	if err := os.WriteFile(d.file(startFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := d.load(); err == nil || !strings.Contains(err.Error(), "damaged") {
		t.Errorf("damaged file: %v", err)
	}
	fi, _ := os.Stat(dir)
	if fi.Mode().Perm() != 0o700 {
		t.Errorf("mode %v", fi.Mode())
	}
	open := filepath.Join(t.TempDir(), "open")
	if err := os.Mkdir(open, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := privateDir(open); err == nil || !strings.Contains(err.Error(), "can be entered by other users") {
		t.Errorf("open directory: %v", err)
	}
}

// Many simultaneous saves neither damage the file nor restore older contents.
func TestSaveAtOnce(t *testing.T) {
	d := &stateDir{path: t.TempDir()}
	var port atomic.Uint32
	var wg sync.WaitGroup
	for range 100 {
		wg.Go(func() {
			port.Add(1)
			if err := d.save(func() startConfig { return startConfig{DataPathPort: uint16(port.Load())} }); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if got, err := d.load(); err != nil || got.DataPathPort != 100 {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestHasJoined(t *testing.T) {
	dir := t.TempDir()
	root, err := ca.CreateRootCA("swarm-ca")
	if err != nil {
		t.Fatal(err)
	}
	other, err := ca.CreateRootCA("swarm-ca")
	if err != nil {
		t.Fatal(err)
	}
	token, foreign := ca.GenerateJoinToken(&root, false), ca.GenerateJoinToken(&other, false)
	if statedir.HasJoined(dir, token, "127.0.0.2:2377") {
		t.Error("a new directory is in a swarm")
	}
	if err := os.Mkdir(filepath.Join(dir, "certificates"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string][]byte{statedir.RootCert: root.Certs, peersFile: []byte(`[{"node_id":"b","addr":"127.0.0.3:2377"},{"node_id":"c","addr":"127.0.0.1:2377"}]`)} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		token, manager string
		want           bool
	}{
		{token, "127.0.0.2:2377", true},
		{foreign, "127.0.0.2:2377", false},
		{foreign, "127.0.0.3", true}, // the CA was rotated in the meantime
		{foreign, "localhost:2377", true},
		{"badtoken", "127.0.0.2:2377", false},
	} {
		if got := statedir.HasJoined(dir, tt.token, tt.manager); got != tt.want {
			t.Errorf("%.20s by %s: %v", tt.token, tt.manager, got)
		}
	}
}

func TestExplainClock(t *testing.T) {
	for name, tt := range map[string]struct {
		from time.Duration // until the certificate is valid
		want string
	}{
		"slow clock": {time.Hour, "Set the clock"},
		"expired":    {-time.Hour, "Set the clock"},
	} {
		cert := &x509.Certificate{NotBefore: time.Now().Add(tt.from), NotAfter: time.Now().Add(tt.from)}
		err := explain(fmt.Errorf("join: %w", x509.CertificateInvalidError{Cert: cert, Reason: x509.Expired}), startConfig{})
		if !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// While a manager is being demoted its socket is already closed, but its client still
// exists.
func TestManagerGone(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "swarm.sock")
	conn, err := grpc.NewClient("unix:"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c := &swarmAPI{&localNode{cfg: Config{ControlSocket: socket}, runner: &runner{st: runnerState{control: swarmapi.NewControlClient(conn)}}}}
	if _, err := c.Inspect(); !errors.Is(err, errManagerNotReady) {
		t.Error(err)
	}
}

// A node that joins waits for a manager that has no leader yet, as for one that does not
// answer.
func TestManagerAway(t *testing.T) {
	for err, away := range map[error]bool{
		status.Error(codes.Unavailable, "connection refused"): true,
		status.Error(codes.Unknown, errNoLeader.Error()):      true,
		status.Error(codes.InvalidArgument, "bad token"):      false,
	} {
		if got := managerAway(fmt.Errorf("join: %w", err)); got != away {
			t.Errorf("%v: %v", err, got)
		}
	}
}

func TestLogHook(t *testing.T) {
	var buf bytes.Buffer
	hook := logHook{slog.NewTextHandler(&buf, &slog.HandlerOptions{Level: slog.LevelInfo}), func(error) {}, rate.NewLimiter(0, 1)}
	fire := func(level logrus.Level, msg string, err error) string {
		buf.Reset()
		e := logrus.NewEntry(logrus.New()).WithField("node.id", "n1").WithError(err)
		e.Level, e.Message = level, msg
		if err := hook.Fire(e); err != nil {
			t.Fatal(err)
		}
		return buf.String()
	}
	for _, tt := range []struct {
		level logrus.Level
		msg   string
		err   error
		want  string
	}{
		{logrus.ErrorLevel, "agent: session failed", errors.New("refused"), `level=WARN msg="swarmkit: agent: session failed"`},
		{logrus.ErrorLevel, "error receiving response", errors.New("refused"), "level=WARN"},
		{logrus.ErrorLevel, "error receiving response", errors.New("refused again"), ""},
		{logrus.WarnLevel, "careful", nil, "level=WARN"},
		{logrus.FatalLevel, "end", nil, "level=ERROR"},
		{logrus.InfoLevel, "step", nil, ""},
		{logrus.WarnLevel, "healthcheck failed", errors.New("connection is closing"), ""},
		{logrus.ErrorLevel, "healthcheck failed fatally", errors.New("deadline exceeded"), "healthcheck failed fatally"},
		{logrus.ErrorLevel, "error creating cluster object", errors.New("x"), ""},
		{logrus.ErrorLevel, "agent: session failed", errors.New("rpc error: dispatcher is stopped"), ""},
		{logrus.ErrorLevel, "Failed to allocate network resources for node n", errors.New("could not find network allocator state for network x"), ""},
		{logrus.ErrorLevel, "Failed to allocate network resources for node n", errors.New("no addresses left"), "level=WARN"},
		{logrus.ErrorLevel, "Event api.EventUpdateTask: Failed to get service s for task t state RUNNING: could not find service s", nil, ""},
		{logrus.ErrorLevel, "fatal task error", errors.New("task: non-zero exit (1)"), "level=WARN"},
		{logrus.ErrorLevel, "fatal task error", lostError{errors.New("ended")}, ""},
		{logrus.ErrorLevel, "failed to retrieve remote root CA certificate", status.Error(codes.Unavailable, "connection refused"), ""},
		{logrus.ErrorLevel, "failed to retrieve remote root CA certificate", errors.New("remote CA does not match fingerprint"), "level=WARN"},
	} {
		if got := fire(tt.level, tt.msg, tt.err); !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%+v: %q", tt, got)
		}
	}
}

func TestEventMessage(t *testing.T) {
	now := time.Unix(1700000000, 5)
	node := func(state swarmapi.NodeStatus_State, role swarmapi.NodeRole) *swarmapi.Object {
		return &swarmapi.Object{Object: &swarmapi.Object_Node{Node: &swarmapi.Node{
			ID: "n", Role: role, Status: swarmapi.NodeStatus{State: state}, Description: &swarmapi.NodeDescription{Hostname: "host"},
		}}}
	}
	m, ok := eventMessage(&swarmapi.WatchMessage_Event{
		Action:    swarmapi.WatchActionKindUpdate,
		Object:    node(swarmapi.NodeStatus_READY, swarmapi.NodeRoleManager),
		OldObject: node(swarmapi.NodeStatus_DOWN, swarmapi.NodeRoleWorker),
	}, now)
	a := m.Actor.Attributes
	if !ok || m.Type != events.NodeEventType || m.Action != events.ActionUpdate || m.Scope != "swarm" || a["name"] != "host" ||
		a["state.old"] != "down" || a["state.new"] != "ready" || a["role.old"] != "worker" || a["role.new"] != "manager" || a["availability.old"] != "" {
		t.Errorf("%+v", m)
	}
	m, ok = eventMessage(&swarmapi.WatchMessage_Event{
		Action: swarmapi.WatchActionKindRemove,
		Object: &swarmapi.Object{Object: &swarmapi.Object_Network{Network: testNetwork("id", "net")}},
	}, now)
	if !ok || m.Type != events.NetworkEventType || m.Action != events.ActionRemove || m.Actor.ID != "id" || m.TimeNano != now.UnixNano() {
		t.Errorf("%+v", m)
	}
	if _, ok = eventMessage(&swarmapi.WatchMessage_Event{Action: swarmapi.WatchActionKindCreate, Object: &swarmapi.Object{}}, now); ok {
		t.Error("an event without object was accepted")
	}
}

// A leaderless manager answers no requests.
type leaderless struct{ swarmapi.ControlClient }

func (leaderless) ListClusters(ctx context.Context, _ *swarmapi.ListClustersRequest, _ ...grpc.CallOption) (*swarmapi.ListClustersResponse, error) {
	<-ctx.Done()
	return nil, status.FromContextError(ctx.Err()).Err()
}

// Information about the node itself does not depend on a leader.
func TestInfoWithoutLeader(t *testing.T) {
	c := compose(&localNode{runner: &runner{st: runnerState{id: "n1", control: leaderless{}}}})
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // the timeout of `ovnd up`
	defer cancel()
	info := c.Info(ctx)
	if ctx.Err() != nil || info.NodeID != "n1" || info.Error != errNoLeader.Error() {
		t.Errorf("%+v, %v", info, ctx.Err())
	}
}

func TestNetworkPool(t *testing.T) {
	if pool, size := networkPool(&startConfig{}); pool != nil || size != 24 {
		t.Errorf("by default: %q, %d", pool, size)
	}
	if pool, size := networkPool(&startConfig{subnetSize: 26}); len(pool) != 1 || size != 26 {
		t.Errorf("with a size: %q, %d", pool, size)
	}
}

func TestLogOptions(t *testing.T) {
	since := gogotypes.Timestamp{Seconds: 5}
	o, err := logOptions(swarmapi.LogSubscriptionOptions{Tail: -4, Since: &since, Streams: []swarmapi.LogStream{swarmapi.LogStreamStderr}})
	if err != nil || o.Tail != 3 || !o.Since.Equal(time.Unix(5, 0)) || o.Stdout || !o.Stderr || o.Follow {
		t.Errorf("%+v, %v", o, err)
	}
	if o, err = logOptions(swarmapi.LogSubscriptionOptions{Follow: true}); err != nil || o.Tail != -1 || !o.Stdout || !o.Stderr || !o.Follow {
		t.Errorf("%+v, %v", o, err)
	}
	if _, err = logOptions(swarmapi.LogSubscriptionOptions{Tail: 4}); err == nil {
		t.Error("tail from the start was accepted")
	}
}

func TestOwnUlimits(t *testing.T) {
	if own := ownUlimits(); !regexp.MustCompile(`(^|,)nofile=[1-9]\d{0,9}(,|$)`).MatchString(own) {
		t.Errorf("no limit of open files in %q", own)
	}
}
