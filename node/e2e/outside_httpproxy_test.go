package e2e

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A node that reaches an HTTP proxy and nothing else joins a swarm, uses a service, serves one
// and leaves.
func TestBehindHTTPProxy(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	l := lab.New(t)
	server, gate, office := l.Host("server"), l.Host("gate"), l.Host("office")
	l.Veth(1500,
		lab.End{Host: server, Name: "wan", Addrs: []string{"198.51.100.1/24"}},
		lab.End{Host: gate, Name: "wan", Addrs: []string{"198.51.100.2/24"}})
	l.Veth(1500,
		lab.End{Host: gate, Name: "lan", Addrs: []string{"172.16.0.1/24"}},
		lab.End{Host: office, Name: "lan", Addrs: []string{"172.16.0.2/24"}})
	proxy := startHTTPProxy(t, gate, "172.16.0.1:3128")
	m := newNode(t, server, "server", "198.51.100.1").up()
	m.must("network", "create", "-d", "overlay", "--attachable", "net")

	n := newNode(t, office, "office", "")
	n.env = []string{"HTTPS_PROXY=http://172.16.0.1:3128"}
	n.start("up", "--foreground", "--ephemeral", "--hostname", "office", "--join", m.token("worker"), "198.51.100.1:2377")
	n.waitReady()
	m.serve("here", "--network", "net", "--constraint", "node.hostname==server", "ovnd/whoami")
	m.serve("there", "--network", "net", "--constraint", "node.hostname==office", "ovnd/whoami")
	for name, client := range map[string]*node{"here": n, "there": m} {
		eventually.NoError(client.t, client.name+" uses service "+name, func() error {
			_, err := client.try("run", "--network", "net", "--", "curl", "-fsS", "-m", "3", "http://"+name+"/")
			return err
		})
	}
	m.waitMentions("HTTP on", "service", "logs", "there")
	n.down()
	m.waitPrints("server", "node", "ls", "--format", "{{.Hostname}}")
	if want := "198.51.100.1:2377"; !slices.Contains(proxy.asked(), want) {
		t.Errorf("the proxy was asked for %q, not for %s", proxy.asked(), want)
	}
}

// An httpProxy connects its clients by the CONNECT method alone.
type httpProxy struct {
	host *lab.Host
	mu   sync.Mutex
	to   []string
}

func startHTTPProxy(t *testing.T, host *lab.Host, addr string) *httpProxy {
	t.Helper()
	p := &httpProxy{host: host}
	serveHTTP(t, host, addr, p)
	return p
}

// serveHTTP serves at an address of a host until the test ends. It returns the address with its port.
func serveHTTP(t *testing.T, host *lab.Host, addr string, handler http.Handler) string {
	t.Helper()
	s := httptest.NewUnstartedServer(handler)
	_ = s.Listener.Close()
	err := host.Do(func() (err error) {
		s.Listener, err = net.Listen("tcp", addr)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func (p *httpProxy) asked() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.to)
}

func (p *httpProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodConnect {
		w.WriteHeader(http.StatusMethodNotAllowed)
		return
	}
	p.mu.Lock()
	p.to = append(p.to, r.Host)
	p.mu.Unlock()
	var far net.Conn
	err := p.host.Do(func() (err error) {
		far, err = net.Dial("tcp", r.Host)
		return err
	})
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer far.Close()
	near, _, err := w.(http.Hijacker).Hijack()
	if err != nil {
		return
	}
	defer near.Close()
	_, _ = io.WriteString(near, "HTTP/1.1 200 Connection established\r\n\r\n")
	go func() {
		_, _ = io.Copy(far, near)
		_ = far.Close()
	}()
	_, _ = io.Copy(near, far)
}
