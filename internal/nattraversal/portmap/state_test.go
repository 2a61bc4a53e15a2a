package portmap

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// crash maps a port with a state file, and ends without removing the mapping.
func crash(t *testing.T, cfg Config) {
	t.Helper()
	p, err := findPath(cfg)
	if err == nil {
		_, err = newKeeper(cfg).mapPort(t.Context(), p)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func withState(file string) func(*keeper) {
	return func(k *keeper) {
		k.cfg.StateFile = file
		k.load()
	}
}

// The mappings of runs that crashed, with this port or another, do not pile up. PCP's router takes
// the same port back only with the same nonce.
func TestAfterCrash(t *testing.T) {
	for i, by := range []string{"PCP", "NAT-PMP", "UPnP"} {
		t.Run(by, func(t *testing.T) {
			t.Parallel()
			r := newRouter(t, byte(100+i), by)
			cfg := Config{Gateway: r.addr, StateFile: filepath.Join(t.TempDir(), "portmap.json")}
			for _, port := range []uint16{here.Port(), 5001, 5002, here.Port()} {
				cfg.Internal = netip.AddrPortFrom(here.Addr(), port)
				crash(t, cfg)
				if got, want := r.mapped(), fmt.Sprintf("%d←%s %s", port, by, cfg.Internal); got != want {
					t.Fatalf("the router maps %s, want %s", got, want)
				}
			}
			events, stop := start(t, r, withState(cfg.StateFile))
			expect(t, events, "+198.51.100.7:4789 "+by)
			stop()
			if got := r.mapped(); got != "" {
				t.Errorf("after the end the router maps %s", got)
			}

			crash(t, cfg)
			if err := Release(t.Context(), cfg); err != nil || r.mapped() != "" {
				t.Errorf("after Release the router maps %q; %v", r.mapped(), err)
			}
		})
	}
}

// A port that another machine has taken over since the crash stays mapped.
func TestLeftoverOfAnother(t *testing.T) {
	t.Parallel()
	r := newRouter(t, 103, "UPnP")
	cfg := Config{Internal: here, Gateway: r.addr, StateFile: filepath.Join(t.TempDir(), "portmap.json")}
	crash(t, cfg)
	r.mu.Lock()
	r.ports[here.Port()] = "UPnP 127.0.0.2:4789"
	r.mu.Unlock()
	if err := Release(t.Context(), cfg); err != nil || r.mapped() != "4789←UPnP 127.0.0.2:4789" {
		t.Errorf("the router maps %q; %v", r.mapped(), err)
	}
}

// The gateway's first WAN service is offline, and its second one refuses leases with error 402.
func TestSecondWANService(t *testing.T) {
	t.Parallel()
	r := newRouter(t, 104, "UPnP")
	const offline = `<service><serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType><controlURL>/offline</controlURL></service>`
	r.mu.Lock()
	r.leaseFault = errInvalidArgs
	r.page = func(w http.ResponseWriter, q *http.Request) {
		switch {
		case q.Method == http.MethodGet:
			fmt.Fprintf(w, strings.Replace(igdDescription, "<service>", offline+"<service>", 1), "/control")
		case q.URL.Path != "/offline":
			r.igd(w, q)
		case !strings.Contains(q.Header.Get("SOAPAction"), "GetExternalIPAddress"):
			t.Errorf("the service without an address gets %s", q.Header.Get("SOAPAction"))
		default:
			fmt.Fprint(w, `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body><GetExternalIPAddressResponse>`+
				`<NewExternalIPAddress>0.0.0.0</NewExternalIPAddress></GetExternalIPAddressResponse></s:Body></s:Envelope>`)
		}
	}
	r.mu.Unlock()
	events, _ := start(t, r)
	expect(t, events, "+198.51.100.7:4789 UPnP")
}

// After a change of the network the router is asked at once, without any polling.
func TestNetworkChanged(t *testing.T) {
	t.Parallel()
	r := newRouter(t, 105, "PCP")
	changed := make(chan struct{}, 1)
	events, _ := start(t, r, func(k *keeper) { k.cfg.NetworkChanged, k.check = changed, time.Hour })
	expect(t, events, "+198.51.100.7:4789 PCP")
	r.restart("198.51.100.8")
	changed <- struct{}{}
	expect(t, events, "+198.51.100.8:4789 PCP")
}

func TestStateFile(t *testing.T) {
	var log strings.Builder
	cfg := Config{StateFile: filepath.Join(t.TempDir(), "portmap.json"), Log: slog.New(slog.NewTextHandler(&log, nil))}
	k, p := newKeeper(cfg), path{here.Addr(), here.Addr(), here.Port()}
	for port := range uint16(2 * maxRecords) {
		for _, by := range []string{"PCP", "NAT-PMP"} { // the second replaces the first
			k.addRecord(p.record(Mapping{netip.AddrPortFrom(here.Addr(), port), by}))
		}
	}
	next := newKeeper(cfg)
	if next.records[0].External.Port() != maxRecords || next.preferredPort(p) != 2*maxRecords-1 || log.Len() > 0 {
		t.Errorf("the next run has %v; log: %s", next.records, &log)
	}
	p.local = p.local.Next() // which cannot name these mappings
	if next.removeLeftovers(t.Context(), p); len(newKeeper(cfg).records) > 0 {
		t.Error("useless records stay")
	}

	cfg.StateFile = filepath.Join(cfg.StateFile, "below a file")
	broken := newKeeper(cfg)
	broken.save()
	if text := log.String(); !strings.Contains(text, "cannot load") || !strings.Contains(text, "cannot save") || broken.nonceSaved || broken.nonce == k.nonce {
		t.Errorf("nonce %x, saved: %t; log: %s", broken.nonce, broken.nonceSaved, text)
	}
}

// A UPnP mapping may last for ever, so its record stays until the same router is known not to have it.
func TestUPnPRecordOutlastsDoubt(t *testing.T) {
	t.Parallel()
	r := newRouter(t, 106, "UPnP")
	r.mu.Lock()
	r.leaseFault = 501 // the answer leaves open whether the port is mapped
	r.mu.Unlock()
	k, p := newKeeper(Config{}), path{r.addr, here.Addr(), here.Port()}
	mapFirst(t.Context(), k.mappers(p)[2:], 0, 5000)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	k.removeLeftovers(ended, p)
	r.restart("198.51.100.8")
	if k.removeLeftovers(t.Context(), p); len(k.records) != 1 {
		t.Errorf("after silence and at another router the records are %v", k.records)
	}
	r.restart("198.51.100.7")
	if k.removeLeftovers(t.Context(), p); len(k.records) != 0 {
		t.Errorf("at the same router the records are %v", k.records)
	}
}
