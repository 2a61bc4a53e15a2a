package sessions

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"net/netip"

	"github.com/ovnd/ovnd/netstack/proxy"
)

// ownUser is the proxy's user name for this process's own user.
const ownUser = "ovnd"

// password returns the password of a proxy user.
func (h *Hub) password(user string) string {
	mac := hmac.New(sha256.New, []byte(h.cfg.Secret))
	mac.Write([]byte("ovnd proxy v1 " + user))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}

// Authenticate returns a function that maps credentials to a dialer for the networks that the user may reach, or to nil.
// own is the dialer for this process's own user.
func (h *Hub) Authenticate(own proxy.Dialer) func(user, password string) proxy.Dialer {
	return func(user, password string) proxy.Dialer {
		switch {
		case subtle.ConstantTimeCompare([]byte(password), []byte(h.password(user))) != 1:
			return nil
		case user == ownUser:
			return own
		case h.cfg.OtherUser == nil:
			return nil
		}
		if e := h.cfg.OtherUser(user); e != nil {
			return dialer{e}
		}
		return nil
	}
}

// pacKey returns the key in the URL of the PAC file. The key does not give access to the proxy.
func (h *Hub) pacKey() string { return h.password("PAC file")[:16] }

// pacURL returns the URL of the PAC file of the proxy at addr.
func (h *Hub) pacURL(addr netip.AddrPort) string {
	return "http://" + fromThisMachine(addr).String() + proxy.PACPath + "?key=" + h.pacKey()
}

// fromThisMachine returns the address by which local programs reach a listener.
func fromThisMachine(addr netip.AddrPort) netip.AddrPort {
	switch {
	case !addr.Addr().IsUnspecified():
		return addr
	case addr.Addr().Is6():
		return netip.AddrPortFrom(netip.IPv6Loopback(), addr.Port())
	}
	return netip.AddrPortFrom(loopback, addr.Port())
}

// Env returns the environment variables that make programs use the proxy at
// addr.
func (h *Hub) Env(addr netip.AddrPort, user string) []string {
	server := user + ":" + h.password(user) + "@" + fromThisMachine(addr).String()
	// Some programs read the upper-case names, and others the lower-case names.
	return []string{
		"ALL_PROXY=socks5h://" + server, "all_proxy=socks5h://" + server,
		"HTTP_PROXY=http://" + server, "http_proxy=http://" + server,
		"HTTPS_PROXY=http://" + server, "https_proxy=http://" + server,
		"NO_PROXY=localhost,127.0.0.1,::1", "no_proxy=localhost,127.0.0.1,::1",
	}
}
