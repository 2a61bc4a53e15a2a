package portmap

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/huin/goupnp"
	"github.com/huin/goupnp/dcps/internetgateway2"
	"github.com/huin/goupnp/soap"
)

// A wanConnection is the part of a UPnP gateway that maps ports. All three kinds have the same
// actions.
type wanConnection interface {
	AddPortMappingCtx(ctx context.Context, remoteHost string, external uint16, protocol string, port uint16, client string,
		enabled bool, description string, seconds uint32) error
	DeletePortMappingCtx(ctx context.Context, remoteHost string, external uint16, protocol string) error
	GetExternalIPAddressCtx(ctx context.Context) (string, error)
	GetSpecificPortMappingEntryCtx(ctx context.Context, remoteHost string, external uint16, protocol string) (
		port uint16, client string, enabled bool, description string, seconds uint32, err error)
}

type upnp struct {
	path
	wans []wanConnection // all of the gateway: often only one is connected
	wan  wanConnection   // the one with the mapping
	// intend is called before a mapping is asked for, which may last for ever.
	intend func(record)
}

const nameUPnP = "UPnP"

func (*upnp) name() string { return nameUPnP }

func (c *upnp) probe(ctx context.Context) error {
	location, err := searchGateway(ctx, c.path)
	if err != nil {
		return err
	}
	client := c.httpClient()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, location.String(), nil)
	if err != nil {
		return err
	}
	answer, err := client.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = answer.Body.Close() }()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", location, answer.Status)
	}
	services, err := parseDescription(answer.Body, location)
	if err != nil {
		return fmt.Errorf("%s: %w", location, err)
	}
	c.wans = nil
	for _, s := range services {
		if err = c.allow(s.control); err == nil {
			c.wans = append(c.wans, newWANConnection(s.kind, &soap.SOAPClient{EndpointURL: *s.control, HTTPClient: *client}))
		}
	}
	if len(c.wans) == 0 {
		return err
	}
	return nil
}

// portTries is the number of external ports that are tried while they belong to others.
const portTries = 4

// mapPort tries each of the gateway's WAN services.
func (c *upnp) mapPort(ctx context.Context, external uint16) (lease, error) {
	errs := make([]error, 0, len(c.wans))
	for _, c.wan = range c.wans {
		l, err := c.mapPortOfWAN(ctx, external)
		if err == nil {
			return l, nil
		}
		errs = append(errs, err)
	}
	return lease{}, errors.Join(errs...)
}

func (c *upnp) mapPortOfWAN(ctx context.Context, external uint16) (lease, error) {
	text, err := c.wan.GetExternalIPAddressCtx(ctx)
	if err != nil {
		return lease{}, err
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return lease{}, fmt.Errorf("the router has no external address: %w", err)
	}
	for range portTries {
		var l lease
		if l, err = newLease(netip.AddrPortFrom(addr, external), wantedLease); err != nil {
			return lease{}, err
		}
		err = c.add(ctx, l.external)
		if !errors.Is(err, errTaken) && !isUPnPError(err, errConflict) {
			return l, err
		}
		external = uint16(1024 + rand.IntN(1<<16-1024))
	}
	return lease{}, err
}

// Error codes of UPnP's actions.
const (
	errInvalidArgs    = 402 // some routers say so instead of errPermanentLease
	errNoSuchEntry    = 714
	errConflict       = 718 // the port belongs to another machine
	errPermanentLease = 725 // the router has only mappings without an end
)

var errTaken = errors.New("the port is mapped to another address or port")

func (c *upnp) add(ctx context.Context, external netip.AddrPort) error {
	// Some routers take a port away from another machine without a word.
	port, client, _, _, _, err := c.wan.GetSpecificPortMappingEntryCtx(ctx, "", external.Port(), "UDP")
	ours := client == c.local.String() && port == c.port
	if err == nil && !ours {
		return fmt.Errorf("port %d leads to %s:%d: %w", external.Port(), client, port, errTaken)
	}
	if c.intend != nil {
		c.intend(c.record(Mapping{External: external, By: nameUPnP}))
	}
	add := func(lifetime time.Duration) error {
		return c.wan.AddPortMappingCtx(ctx, "", external.Port(), "UDP", c.port, c.local.String(), true, "ovnd", uint32(lifetime/time.Second))
	}
	err = add(wantedLease)
	if isUPnPError(err, errPermanentLease) || isUPnPError(err, errInvalidArgs) {
		err = add(0)
	}
	return err
}

// removeLeftover removes the mapping of a record, if it still leads to the recorded address and
// port. done is false if the mapping may still exist, here or on another router at this address.
func (c *upnp) removeLeftover(ctx context.Context, r record) (done bool, err error) {
	if err := c.probe(ctx); err != nil {
		return false, err
	}
	for _, wan := range c.wans {
		port, client, _, _, _, err := wan.GetSpecificPortMappingEntryCtx(ctx, "", r.External.Port(), "UDP")
		if err == nil && client == r.Internal.Addr().String() && port == r.Internal.Port() {
			err = wan.DeletePortMappingCtx(ctx, "", r.External.Port(), "UDP")
			return err == nil, err
		}
		if err == nil || isUPnPError(err, errNoSuchEntry) {
			addr, _ := wan.GetExternalIPAddressCtx(ctx) // without it, the router may be another one
			done = done || addr == r.External.Addr().String()
		}
	}
	return done, nil
}

func isUPnPError(err error, code int) bool {
	fault, ok := errors.AsType[*soap.SOAPFaultError](err)
	return ok && fault.Detail.UPnPError.Errorcode == code
}

func (c *upnp) check(ctx context.Context, external netip.AddrPort) error {
	port, client, enabled, _, _, err := c.wan.GetSpecificPortMappingEntryCtx(ctx, "", external.Port(), "UDP")
	if err != nil {
		return err
	}
	if !enabled || port != c.port || client != c.local.String() {
		return fmt.Errorf("port %d leads to %s:%d", external.Port(), client, port)
	}
	if addr, err := c.wan.GetExternalIPAddressCtx(ctx); err != nil || addr != external.Addr().String() {
		return errors.Join(errOtherAddress, err)
	}
	return nil
}

func (c *upnp) unmap(ctx context.Context, external netip.AddrPort) error {
	return c.wan.DeletePortMappingCtx(ctx, "", external.Port(), "UDP")
}

// maxServices limits the WAN services of a gateway that are tried.
const maxServices = 8

// A wanService is a service of a UPnP device that maps ports.
type wanService struct {
	kind    string
	control *url.URL // for its actions
}

// parseDescription finds the services that map ports in a device's description, which was
// read from location. There is at least one, or an error.
func parseDescription(r io.Reader, location *url.URL) (services []wanService, err error) {
	var root goupnp.RootDevice
	decoder := xml.NewDecoder(r)
	decoder.DefaultSpace = goupnp.DeviceXMLNamespace
	// Names may be in any character set; types and URLs are ASCII.
	decoder.CharsetReader = func(_ string, in io.Reader) (io.Reader, error) { return in, nil }
	if err := decoder.Decode(&root); err != nil {
		return nil, err
	}
	base := location
	if root.URLBaseStr != "" {
		if base, err = url.Parse(root.URLBaseStr); err != nil {
			return nil, err
		}
	}
	root.SetURLBase(base)
	for _, kind := range []string{
		internetgateway2.URN_WANIPConnection_2, internetgateway2.URN_WANIPConnection_1, internetgateway2.URN_WANPPPConnection_1,
	} {
		for _, s := range root.Device.FindService(kind) {
			if s.ControlURL.Ok && len(services) < maxServices {
				services = append(services, wanService{kind: kind, control: &s.ControlURL.URL})
			}
		}
	}
	if len(services) == 0 {
		return nil, errors.New("the device maps no ports")
	}
	return services, nil
}

func newWANConnection(kind string, client *soap.SOAPClient) wanConnection {
	service := goupnp.ServiceClient{SOAPClient: client}
	switch kind {
	case internetgateway2.URN_WANIPConnection_2:
		return &internetgateway2.WANIPConnection2{ServiceClient: service}
	case internetgateway2.URN_WANIPConnection_1:
		return &internetgateway2.WANIPConnection1{ServiceClient: service}
	}
	return &internetgateway2.WANPPPConnection1{ServiceClient: service}
}

// maxXML is the size of the largest document that is read from a router, in bytes.
const maxXML = 256 << 10

// httpClient returns a client that reaches the gateway only, directly, and follows no redirects.
func (c *upnp) httpClient() *http.Client {
	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.local, 0))}
	return &http.Client{
		Transport: gatewayTransport{c.path, &http.Transport{
			DialContext:            dialer.DialContext,
			DisableKeepAlives:      true,
			MaxResponseHeaderBytes: maxXML,
		}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

type gatewayTransport struct {
	path
	http http.RoundTripper
}

func (t gatewayTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := t.allow(r.URL); err != nil {
		return nil, err
	}
	answer, err := t.http.RoundTrip(r)
	if err == nil {
		answer.Body = http.MaxBytesReader(nil, answer.Body, maxXML)
	}
	return answer, err
}

// allow returns an error if u leads to another machine than the gateway.
func (p path) allow(u *url.URL) error {
	if addr, err := netip.ParseAddr(u.Hostname()); u.Scheme != "http" || err != nil || addr != p.gateway {
		return fmt.Errorf("the router's answer names another host instead of the router: %s", u)
	}
	return nil
}
