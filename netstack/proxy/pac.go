package proxy

import (
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// PACPath is the path at which a [Server] serves its proxy auto-config file.
const PACPath = "/proxy.pac"

// A PAC says which hosts a browser reaches through the proxy. It connects to all others by itself.
type PAC struct {
	// Names are host names. Each also stands for tasks.NAME and members.NAME.
	Names []string
	// Domains are the networks' names. Each stands for every NAME.DOMAIN.
	Domains []string
	// Subnets apply to hosts that are IPv4 addresses: the file never looks a name up.
	Subnets []netip.Prefix
}

// pacScript is ECMAScript 3, which is all that Windows runs.
const pacScript = `// Proxy auto-config of ovnd: only the networks' names and addresses use the proxy.
var proxy = %s;
var names = %s;
var domains = %s;
var subnets = %s;

function FindProxyForURL(url, host) {
	host = host.toLowerCase().replace(/\.$/, "");
	var i;
	if (/^\d+\.\d+\.\d+\.\d+$/.test(host)) {
		for (i = 0; i < subnets.length; i++) {
			if (isInNet(host, subnets[i][0], subnets[i][1])) return proxy;
		}
		return "DIRECT";
	}
	if (names[host] === true || names[host.replace(/^(tasks|members)\./, "")] === true) return proxy;
	for (i = 0; i < domains.length; i++) {
		if (host.slice(-domains[i].length) === domains[i]) return proxy;
	}
	return "DIRECT";
}
`

// script returns the file for the proxy at addr.
func (p PAC) script(addr netip.AddrPort) string {
	names := make(map[string]bool, len(p.Names))
	for _, name := range p.Names {
		names[strings.ToLower(name)] = true
	}
	delete(names, "")
	delete(names, "localhost")
	domains, subnets := make([]string, 0, len(p.Domains)), [][2]string{}
	for _, d := range p.Domains {
		domains = append(domains, "."+strings.ToLower(d))
	}
	for _, s := range p.Subnets {
		if s.Addr().Is4() {
			mask := net.IP(net.CIDRMask(s.Bits(), s.Addr().BitLen()))
			subnets = append(subnets, [2]string{s.Masked().Addr().String(), mask.String()})
		}
	}
	return fmt.Sprintf(pacScript, literal("PROXY "+addr.String()), literal(names), literal(domains), literal(subnets))
}

// literal returns v as JavaScript. Other machines choose the names, so nothing is inserted unquoted.
func literal(v any) []byte {
	text, _ := json.Marshal(v) // strings, and lists and maps of them
	return text
}

func (s *Server) servePAC(w http.ResponseWriter, r *http.Request, c net.Conn) {
	at := serving.AddrPort(c.LocalAddr())
	switch {
	case r.Method != http.MethodGet && r.Method != http.MethodHead, !at.IsValid():
		http.Error(w, "ovnd: the PAC file needs a GET request, and a proxy that listens on a TCP port.", http.StatusBadRequest)
		return
	case !s.mayReadPAC(r, c):
		http.Error(w, "ovnd: the PAC file needs the key in the URL that \"ovnd status\" prints.", http.StatusForbidden)
		return
	}
	pac, err := s.cfg.PAC(r.Context())
	if err != nil {
		http.Error(w, "ovnd: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/x-ns-proxy-autoconfig")
	w.Header().Set("X-Content-Type-Options", "nosniff") // a web page cannot load it as a script
	w.Header().Set("Cache-Control", "no-store")
	_, _ = fmt.Fprint(w, pac.script(at)) // it fails if the client has disconnected
}

// mayReadPAC reports whether a client may learn the networks' names. The key is for services of the
// system, which fetch the file under another user.
func (s *Server) mayReadPAC(r *http.Request, c net.Conn) bool {
	key := r.URL.Query().Get("key")
	if key != "" && subtle.ConstantTimeCompare([]byte(key), []byte(s.cfg.PACKey)) == 1 {
		return true
	}
	// A web page that has rebound its name to this machine sends that name.
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = r.Host
	}
	_, err = netip.ParseAddr(host)
	isLiteral := err == nil || host == "localhost"
	return isLiteral && s.own(c) != nil
}
