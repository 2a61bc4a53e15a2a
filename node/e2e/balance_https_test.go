package e2e

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestHTTPS deploys the stacks of the team's guide, with the real Caddy and an ACME server that really
// validates. Two sites answer on port 443, see the client's address, and keep their certificates.
func TestHTTPS(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "caddy")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	hosts[0].Sysctl("net.ipv4.ip_unprivileged_port_start", "80")
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	client := newNode(t, hosts[1], "client", addrs[1]) // only its machine is used
	ca := startACME(t, hosts[2], addrs[2], m.addr)
	m.must("image", "load", "-i", saveCaddy(t, ca.cert))

	files := guideFiles(t)
	for _, name := range []string{"https.yaml", "Caddyfile"} {
		if text, err := os.ReadFile("../../packaging/stacks/" + name); err != nil || !strings.HasSuffix(string(text), files[name]) || files[name] == "" {
			t.Fatalf("the guide's %s differs from that of packaging/stacks: %v", name, err)
		}
	}
	files["Caddyfile"] = fmt.Sprintf("{\n\tacme_ca https://%s:14000/dir\n\tacme_ca_root /acme.pem\n}\n%s", addrs[2], files["Caddyfile"])
	deploy := func(file, stack string) {
		t.Helper()
		for name, text := range files {
			if err := os.WriteFile(filepath.Join(filepath.Dir(m.stateDir), name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		m.must("stack", "deploy", "-c", file, stack)
	}
	deploy("shop.yaml", "shop")
	// This CA validates within milliseconds, before the task is healthy. Real ones take seconds.
	ca.signal(t, syscall.SIGSTOP)
	deploy("https.yaml", "edge")
	eventually.NoError(m.t, "port 80 answers", func() error {
		if r := client.program(nil, "curl", "-sS", "--max-time", "1", "--noproxy", "*", "http://"+m.addr+"/"); r.code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	ca.signal(t, syscall.SIGCONT)

	roots := readableFile(t, "roots.pem", ca.root(client))
	visit := func(site, want string) (serial string) {
		t.Helper()
		eventually.NoError(m.t, site+" answers", func() error {
			r := client.program(nil, "curl", "-sSL", "--max-time", "5", "--noproxy", "*", "--cacert", roots, "-w", "%{certs}",
				"--resolve", site+":80:"+m.addr, "--resolve", site+":443:"+m.addr, "http://"+site+"/")
			if serial = serialNumber.FindString(r.stdout); serial == "" || !strings.Contains(r.stdout, want) {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
		return serial
	}
	before := visit("shop.example.com", "X-Forwarded-For: "+client.addr)
	visit("blog.example.com", "shop_blog")

	ca.process.Kill() // no new certificate from here on
	files["Caddyfile"] = strings.Replace(files["Caddyfile"], "shop_web:80", "shop_blog:80", 1)
	deploy("https.yaml", "edge")
	if after := visit("shop.example.com", "shop_blog"); after != before {
		t.Errorf("the new task has the certificate %q, the first one had %q", after, before)
	}
}

var (
	serialNumber = regexp.MustCompile(`Serial Number:.*`)
	hereDocument = regexp.MustCompile(`(?s)cat >(\S+) <<'END'\n(.*?\n)END\n`)
)

// guideFiles returns the files that the team's guide writes, by name.
func guideFiles(t *testing.T) map[string]string {
	t.Helper()
	guide, err := os.ReadFile("../../docs/guides/team.md")
	if err != nil {
		t.Fatal(err)
	}
	files := make(map[string]string)
	for _, found := range hereDocument.FindAllStringSubmatch(string(guide), -1) {
		files[found[1]] = found[2]
	}
	return files
}

// saveCaddy writes an archive of an image with the machine's Caddy, and the official image's command and directories.
func saveCaddy(t *testing.T, acmeCert string) (path string) {
	t.Helper()
	l := newLayer(t)
	l.programs("caddy", "busybox")
	l.copy("usr/bin/wget", lab.Program(t, "busybox"))
	l.text("acme.pem", acmeCert, 0o644)
	path = filepath.Join(t.TempDir(), "caddy.tar")
	l.save(path, runtime.GOARCH, map[string]v1.Config{"caddy:2": {
		Cmd: []string{"caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"},
		Env: []string{"PATH=/usr/local/bin:/usr/bin", "XDG_CONFIG_HOME=/config", "XDG_DATA_HOME=/data"},
	}})
	return path
}

// An acmeServer is Pebble, the ACME server for tests of Let's Encrypt.
type acmeServer struct {
	addr    string
	cert    string // of its API, in PEM
	process *lab.Process
}

// startACME starts an ACME server for which all names have the address site.
func startACME(t *testing.T, host *lab.Host, addr, site string) *acmeServer {
	t.Helper()
	serveNames(t, host, site)
	cert, key := selfSigned(t, addr)
	config := fmt.Sprintf(`{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443, "certificate": %q, "privateKey": %q}}`,
		readableFile(t, "cert.pem", cert), readableFile(t, "key.pem", key))
	cmd := exec.Command(lab.Program(t, "pebble"), "-config", readableFile(t, "pebble.json", config), "-dnsserver", "127.0.0.1:5353")
	cmd.Env = []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0"}
	return &acmeServer{addr: addr, cert: cert, process: host.Start(cmd)}
}

func (a *acmeServer) signal(t *testing.T, sig syscall.Signal) {
	t.Helper()
	if err := a.process.Signal(sig); err != nil {
		t.Fatal(err)
	}
}

// root waits for the server, and returns the certificate by which it signs.
func (a *acmeServer) root(from *node) (cert string) {
	from.t.Helper()
	own := readableFile(from.t, "acme.pem", a.cert)
	eventually.NoError(from.t, "the ACME server runs", func() error {
		r := from.program(nil, "curl", "-fsS", "--noproxy", "*", "--cacert", own, "https://"+a.addr+":15000/roots/0")
		cert = r.stdout
		return succeeded(r)
	})
	return cert
}

// serveNames answers all questions for IPv4 addresses with addr, at port 5353 of a host.
func serveNames(t *testing.T, host *lab.Host, addr string) {
	t.Helper()
	var udp net.PacketConn
	var tcp net.Listener
	err := host.Do(func() error {
		var udpErr, tcpErr error
		udp, udpErr = net.ListenPacket("udp", "127.0.0.1:5353")
		tcp, tcpErr = net.Listen("tcp", "127.0.0.1:5353")
		return errors.Join(udpErr, tcpErr)
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { udp.Close(); tcp.Close() })
	answer := dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		if q := query.Question[0]; q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(addr)}}
		}
		_ = w.WriteMsg(reply)
	})
	go func() { _ = dns.ActivateAndServe(nil, udp, answer) }()
	go func() { _ = dns.ActivateAndServe(tcp, nil, answer) }()
}

// selfSigned returns a certificate for an address and its key, in PEM.
func selfSigned(t *testing.T, addr string) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.ParseIP(addr)}, IsCA: true, BasicConstraintsValid: true}
	template.Subject.CommonName = "ACME"
	certDER, certErr := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(private)
	if err := errors.Join(certErr, keyErr); err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
}
