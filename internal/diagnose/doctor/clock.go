//go:build linux

package doctor

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/diagnose"
)

// clock checks this machine's clock, on which the validity of certificates depends.
func (h *host) clock(context.Context) []diagnose.Finding {
	now := time.Now()
	var t unix.Timex
	state, err := unix.Adjtimex(&t) // no mode is set, so this only reads
	return []diagnose.Finding{h.judgeClock(now, err == nil && state != unix.TIME_ERROR && t.Status&unix.STA_UNSYNC == 0, err)}
}

// synchronise returns how to synchronise the machine's clock.
func (h *host) synchronise() string {
	if _, err := os.Stat("/run/systemd/system"); err != nil && h.container == "" { // see sd_booted(3)
		return "install a time service, such as chrony"
	}
	return h.onHost("sudo timedatectl set-ntp true")
}

func (h *host) judgeClock(now time.Time, synchronised bool, err error) diagnose.Finding {
	text := now.UTC().Format(time.RFC3339)
	remedy := h.synchronise()
	switch {
	case now.Before(h.cfg.Built):
		return fail("clock", remedy, "%s is before this program was built (%s): certificates will not be valid", text, h.cfg.Built.UTC().Format(time.DateOnly))
	case err != nil:
		return ok("clock", "%s; the kernel does not say whether it is synchronised (%v)", text, err)
	case !synchronised:
		return warn("clock", remedy, "%s, not synchronised: certificates are rejected once the clock is an hour off", text)
	}
	return ok("clock", "%s, synchronised", text)
}

// compareClock compares the clock with a manager's certificate, which is valid from an
// hour before its issue: a clock outside of its validity is wrong. compared is false if
// no manager answers.
func (h *host) compareClock(ctx context.Context, check string, p Peer) (f diagnose.Finding, compared bool) {
	port := p.Control
	if port == 0 {
		port = h.cfg.Control
	}
	cert := certificate(ctx, netip.AddrPortFrom(p.Addr, port))
	if cert == nil {
		return f, false
	}
	return judgeCertificate(check, h.synchronise(), cert, time.Now()), true
}

func judgeCertificate(check, remedy string, cert *x509.Certificate, now time.Time) diagnose.Finding {
	const day = 24 * time.Hour
	switch {
	case now.Before(cert.NotBefore):
		return fail(check, remedy, "it is at least %s ahead of this machine's clock: the manager's certificate is not valid yet", cert.NotBefore.Sub(now).Round(time.Minute))
	case now.After(cert.NotAfter):
		return fail(check, remedy+", here or there", "this machine's clock is ahead, or the manager did not renew its certificate, which expired %s ago", now.Sub(cert.NotAfter).Round(time.Minute))
	}
	return ok(check, "the manager's certificate is valid at this machine's time, for %d more days", int(cert.NotAfter.Sub(now)/day))
}

// certificate returns the certificate of the manager at an address, or nil if none
// answers.
func certificate(ctx context.Context, at netip.AddrPort) *x509.Certificate {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	d := tls.Dialer{
		NetDialer: new(net.Dialer),
		// Only the certificate's dates are read; nothing is trusted.
		Config: &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS12},
	}
	conn, err := d.DialContext(ctx, "tcp", at.String())
	if err != nil {
		return nil
	}
	defer conn.Close()
	c, isTLS := conn.(*tls.Conn)
	if !isTLS || len(c.ConnectionState().PeerCertificates) == 0 {
		return nil
	}
	return c.ConnectionState().PeerCertificates[0]
}
