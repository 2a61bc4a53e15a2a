package e2e

import (
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A workLaptop is a user's machine in a LAN, whose router also leads to a company's network.
type workLaptop struct {
	*node
	router *lab.Host
}

const laptopRouter = "192.168.1.1"

// companyHosts are servers in the first subnets that ovnd takes without a VPN.
var companyHosts = []string{"10.0.1.9", "172.17.0.9", "172.18.0.9", "172.19.0.9"}

func newWorkLaptop(t *testing.T) workLaptop {
	t.Helper()
	l := lab.New(t)
	machine, router := l.Host("laptop"), l.Host("router")
	l.Veth(1500, lab.End{Host: machine, Name: "wifi", Addrs: []string{"192.168.1.7/24"}}, lab.End{Host: router, Name: "lan", Addrs: []string{laptopRouter + "/24"}})
	machine.Route("0.0.0.0/0", "wifi", netip.MustParseAddr(laptopRouter))
	for _, addr := range companyHosts {
		router.Addr("lo", addr+"/32")
	}
	n := newNode(t, machine, "laptop", "192.168.1.7")
	n.env = []string{"TMPDIR=" + n.home(), "XDG_CACHE_HOME=", "XDG_CONFIG_HOME=", "OVND_NO_PORT_MAPPING=true", "HTTPS_PROXY=", "https_proxy="}
	return workLaptop{n, router}
}

// route adds the routes of a VPN.
func (l workLaptop) route(ranges ...string) {
	for _, r := range ranges {
		l.host.Route(r, "wifi", netip.MustParseAddr(laptopRouter))
	}
}

var privateRanges = []string{"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"}

func (n *node) subnetOf(network string) string {
	n.t.Helper()
	return n.must("network", "inspect", "--format", "{{(index .IPAM.Config 0).Subnet}}", network)
}

// reachCompany is a script of bash that fails unless each of its arguments answers on port 80.
const reachCompany = `for host; do exec 3<>/dev/tcp/$host/80 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && read -t 10 <&3 || exit 1; done`

func TestVPNBeforeTheNode(t *testing.T) {
	t.Parallel()
	l := newWorkLaptop(t)
	serveHTTP(t, l.router, ":80", http.NotFoundHandler())
	l.route(privateRanges...)
	reach := append([]string{"--", lab.Program(t, "bash"), "-c", reachCompany, "-"}, companyHosts...)
	if r := l.run(append([]string{"test"}, reach...)...); r.code != 0 || strings.Contains(r.stderr, "overlaps") {
		t.Errorf("a test does not reach the company: %+v", r)
	}

	l.route("100.64.0.0/10") // no range is left
	l.wantResult(l.run(append([]string{"test"}, reach...)...), 0, `gateway bridge \(100\.72\.\S+\) overlaps this machine's 100\.64\.0\.0/10`)
}

func TestVPNAfterTheNode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := newWorkLaptop(t)
	serveHTTP(t, l.router, ":80", http.NotFoundHandler())
	l.up()
	l.must("network", "create", "-d", "overlay", "--attachable", "old")
	l.route(privateRanges...)
	l.must("network", "create", "-d", "bridge", "local")
	l.wantResult(l.run("network", "create", "-d", "overlay", "--attachable", "new"), 0, "route to all of the swarm's address pool 10.0.0.0/8")
	l.must("network", "create", "-d", "overlay", "newer")
	want := map[string]string{"old": "10.0.1.0/24", "bridge": "172.17.0.0/16", "local": "100.76.0.0/20", "new": "100.80.0.0/24", "newer": "100.80.1.0/24"}
	for network, subnet := range want {
		if got := l.subnetOf(network); got != subnet {
			t.Errorf("network %s has %s, want %s", network, got, subnet)
		}
	}

	warning := l.waitWarning(types.WarnSubnetOverlap)
	if !strings.Contains(warning.Cause, "gateway bridge (172.18.0.0/16)") || !strings.Contains(warning.Remedy, `"ovnd down", then "ovnd up"`) {
		t.Errorf("the warning is %+v", warning)
	}
	l.down()
	l.up().waitHealthy()
	l.must(append([]string{"run", "--network", "new", "--", lab.Program(t, "bash"), "-c", reachCompany, "-"}, companyHosts...)...)
}

// serveTLS answers "not found" at an address, and returns the certificate that a client has to trust.
func serveTLS(t *testing.T, host *lab.Host, addr string) (cert string) {
	t.Helper()
	cert, key := selfSigned(t, addr)
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	var ln net.Listener
	err = errors.Join(err, host.Do(func() (err error) {
		ln, err = tls.Listen("tcp", addr+":443", &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12})
		return err
	}))
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: http.NotFoundHandler(), ErrorLog: log.New(io.Discard, "", 0)} //nolint:gosec // its only client is the test's
	go func() { _ = srv.Serve(ln) }()
	t.Cleanup(func() { _ = srv.Close() })
	return cert
}

func (n *node) writeFile(name, text string, mode os.FileMode) (path string) {
	n.t.Helper()
	path = filepath.Join(n.home(), name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), mode)); err != nil {
		n.t.Fatal(err)
	}
	return path
}

func TestNodeFollowsProxyAndCAs(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := newWorkLaptop(t)
	const server = "10.0.1.9"
	cert := serveTLS(t, l.router, server)
	proxy := startHTTPProxy(t, l.router, laptopRouter+":3128")
	other, _ := selfSigned(t, "192.0.2.1")
	l.env = append(l.env, "SSL_CERT_FILE="+l.writeFile("bundle", other, 0o600), "SSL_CERT_DIR="+l.home()+"/none")
	l.writeFile("app/Dockerfile", "FROM scratch\nADD https://"+server+"/file /", 0o600)
	l.up()
	// Each download fails. Its error shows how far it has come.
	expect := func(when, text string, viaProxy bool) {
		t.Helper()
		for _, args := range [][]string{{"image", "pull", server + ":443/app"}, {"image", "import", "https://" + server + "/root.tar"}, {"build", "app"}} {
			before := len(proxy.asked())
			r := l.run(args...)
			if asked := len(proxy.asked()) > before; !strings.Contains(r.stdout+r.stderr, text) || asked != viaProxy {
				t.Errorf("%s: %q has asked the proxy: %t; want %t, and %q in %+v", when, args, asked, viaProxy, text, r)
			}
		}
	}
	expect("at first", "unknown authority", false)
	l.writeFile("bundle", other+cert, 0o600)
	expect("with the company's CA", "404", false)

	home := slices.Clone(l.env)
	l.env = append(l.env, "HTTPS_PROXY=http://me:secret@"+laptopRouter+":3128")
	l.must("up")
	l.wantResult(l.run("status"), 0, `^Pulls via: +192\.168\.1\.1:3128$`)
	expect("in the office", "404", true)

	l.env = home
	l.wantResult(l.run("up"), 0, "no longer use the proxy 192.168.1.1:3128")
	l.writeFile("bundle", other, 0o600)
	expect("at home, without the CA", "unknown authority", false)
}

// An upgrade keeps what has changed since the node's start.
func TestUpgradeKeepsSettings(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	t.Cleanup(func() { n.run("down") })
	inShell := func(proxy string, args ...string) {
		n.env = []string{"HTTPS_PROXY=" + proxy, "https_proxy=", "HTTP_PROXY=", "http_proxy="}
		n.byOwner(n.exe, args...)
	}
	upgrade := func(shell, want string) {
		t.Helper()
		n.exe = ovndPath
		inShell(shell, "upgrade")
		if got := n.must("status", "-f", "{{.UpstreamProxy}} {{.Addresses.Advertise}}"); got != want {
			t.Errorf("the node has %q, want %q", got, want)
		}
	}
	n.exe = newestRelease(t)
	inShell("http://127.0.0.1:1", "up", "--advertise-addr", n.addr, "--proxy", "")
	inShell("http://127.0.0.1:2", "up")
	upgrade("http://127.0.0.1:2", "127.0.0.1:2 127.0.0.2")
	upgrade("", "127.0.0.1:2 127.0.0.2")

	n.must("swarm", "leave", "--force")
	n.must("swarm", "init", "--advertise-addr", "127.0.0.3")
	n.must("network", "create", "--attachable", "net")
	inShell("", "up", "--proxy", "1080")
	upgrade("http://127.0.0.1:3", " 127.0.0.3")
	n.wantResult(n.run("env"), 0, ":1080")
}

// A name that is built in, or whose registry was not asked, must not lead to other code.
func TestImagesWithoutRegistry(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := newWorkLaptop(t)
	proxy := startHTTPProxy(t, l.router, laptopRouter+":3128") // its host has no way out
	l.env = append(l.env, "HTTPS_PROXY=http://"+laptopRouter+":3128", "DOCKER_CONFIG="+l.home()+"/docker")
	l.writeFile("compose.yml", "services: {web: {image: ovnd/whoami}}", 0o600)
	l.writeFile("app/Dockerfile", "FROM ovnd/sidecar", 0o600)
	l.up()
	for _, command := range []string{"compose -p shop up -d", "container run -d docker.io/ovnd/whoami:1", "image pull host/nginx", "build app"} {
		l.refuses("is built in", strings.Fields(command)...)
	}
	l.writeFile("docker/config.json", `{"credsStore": "gone"}`, 0o600)
	l.refuses(`repair "credsStore"`, "service", "create", "-d", "sleep", "1000")
	if asked := proxy.asked(); len(asked) > 0 {
		t.Errorf("the node has asked for %q", asked)
	}
}

func TestOpenPortsAreNamed(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := newWorkLaptop(t)
	t.Cleanup(func() { l.run("down") })
	l.writeFile("compose.yml", `services: {open: {image: team/app:1, ports: ["8080:80"]}, local: {image: team/app:1, ports: ["127.0.0.1:8081:80"]}}`, 0o600)
	const warning = "open to everybody"
	create := func() int {
		return strings.Count(l.run("compose", "-p", "shop", "create", "--force-recreate").stderr, warning)
	}
	l.wantResult(l.run("up"), 0, warning, `ovnd down && ovnd up --publish-addr 127\.0\.0\.1$`)
	l.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	if got := create(); got != 1 {
		t.Errorf("Compose warns of %d services, want 1", got)
	}
	l.must("down")
	l.must("up", "--publish-addr", "127.0.0.1")
	if got := create(); got != 0 {
		t.Errorf("after the remedy Compose warns of %d services", got)
	}
}

// doctor must not say that a node can run where `up` fails.
func TestDoctorStartsANode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := newWorkLaptop(t)
	l.route(privateRanges...)
	l.wantResult(l.run("doctor"), 0, `^ok +start `, `^ok +address pool .* 100\.80\.0\.0/12`)
	if left, _ := os.ReadDir(l.home()); len(left) > 0 {
		t.Errorf("doctor has left %v", left)
	}
	occupyPort(t, l.host, "127.0.0.1:9323")
	base := l.env
	for variable, cause := range map[string]string{"OVND_SEAL=maybe": "--seal", "OVND_METRICS=9323": "in use", "OVND_DEFAULT_ADDR_POOL=10.0.0.0/30": "pool"} {
		l.env = append(slices.Clone(base), variable)
		l.wantResult(l.run("doctor"), 1, `^fail +start .*`+cause)
	}
	l.env = base
	if err := os.Chmod(filepath.Dir(l.writeFile("s/notes", "", 0o600)), 0o755); err != nil {
		t.Fatal(err)
	}
	l.wantResult(l.run("doctor"), 1, `^fail +start .*open to other users`)
}

// The home directory of a dev container is an overlay, on which no other overlay can write.
func TestHomeOnOverlay(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := newWorkLaptop(t)
	l.useSmallDisk() // a local disk, in the place of the state directory
	disk, cache := l.stateDir, filepath.Join(l.home(), ".cache")
	for _, dir := range []string{disk + "/lower", disk + "/upper", disk + "/work", cache} {
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := unix.Mount("overlay", cache, "overlay", 0, "userxattr,lowerdir="+disk+"/lower,upperdir="+disk+"/upper,workdir="+disk+"/work"); err != nil {
		t.Skip("no overlay mounts:", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(cache, unix.MNT_DETACH) })
	l.writeFile("app/Dockerfile", "FROM scratch\nCOPY Dockerfile /", 0o600)
	const advice = `set XDG_CACHE_HOME=DIR for "ovnd test"`
	l.wantResult(l.run("doctor"), 0, `^warn +images of tests .*copies its image\n.*`+advice)
	l.wantResult(l.run("test", "--", "ovnd", "build", "app"), 0, "WARNING: each step copies its image")
	l.env = append(l.env, "XDG_CACHE_HOME="+disk)
	l.must("test", "--", "ovnd", "build", "-q", "app")
}
