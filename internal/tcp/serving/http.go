package serving

import (
	"context"
	"net"
	"net/http"
	"net/netip"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// CheckHost passes on requests whose Host header is an address or localhost. This
// blocks web pages that resolve their own domain name to 127.0.0.1 (DNS rebinding).
func CheckHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, err := net.SplitHostPort(r.Host)
		if err != nil {
			host = r.Host
		}
		if _, err := netip.ParseAddr(host); err != nil && host != "localhost" {
			http.Error(w, "use localhost or an address of this machine in the URL", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// Admitting returns a listener that refuses connections while the budget has no room for this use.
func Admitting(ln net.Listener, use budget.Use) net.Listener { return admitting{ln, use} }

type admitting struct {
	net.Listener
	use budget.Use
}

// Accept implements [net.Listener].
func (l admitting) Accept() (net.Conn, error) {
	return Accept(context.Background(), l.use, l.Listener.Accept, nil)
}
