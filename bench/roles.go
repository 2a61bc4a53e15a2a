package bench

import (
	"context"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/ovnd/ovnd/bench/traffic"
)

type sinkRole struct {
	spec traffic.SinkSpec
	sink *traffic.Sink
}

func (r *sinkRole) run(ctx context.Context, ready func()) (err error) {
	if r.sink, err = traffic.NewSink(r.spec); err != nil {
		return err
	}
	ready()
	return r.sink.Run(ctx)
}

func (r *sinkRole) counters() traffic.Counters { return r.sink.Counters() }

type sourceRole struct{ source *traffic.Source }

func (r *sourceRole) run(ctx context.Context, ready func()) error {
	ready()
	return r.source.Run(ctx)
}

func (r *sourceRole) counters() traffic.Counters { return r.source.Counters() }

// maxStretch limits a trial whose source cannot keep up, as a multiple of its length.
const maxStretch = 4

// A trialRole sends UDP on command: "send RATE NANOSECONDS".
type trialRole struct {
	spec  traffic.Spec
	trial *traffic.Trial
}

func (r *trialRole) run(ctx context.Context, ready func()) (err error) {
	if r.trial, err = traffic.NewTrial(r.spec); err != nil {
		return err
	}
	defer r.trial.Close()
	ready()
	<-ctx.Done()
	return nil
}

func (r *trialRole) do(ctx context.Context, args []string) (answer reply, err error) {
	if len(args) != 3 || args[0] != "send" {
		return answer, fmt.Errorf("unknown command %q, want: send RATE NANOSECONDS", args)
	}
	rate, err := strconv.ParseFloat(args[1], 64)
	if err != nil {
		return answer, err
	}
	d, err := strconv.ParseInt(args[2], 10, 64)
	if err != nil {
		return answer, err
	}
	// A kernel that copies a datagram for each member does so in the source's time, far below the first rate of a search.
	ctx, cancel := context.WithTimeout(ctx, maxStretch*time.Duration(d))
	defer cancel()
	var took time.Duration
	answer.Packets, took, err = r.trial.Run(ctx, rate, time.Duration(d))
	answer.Nanoseconds = uint64(took)
	return answer, err
}

func (*trialRole) counters() traffic.Counters { return traffic.Counters{} }

// A wireguardSpec configures one end of a wireguard-go tunnel. Keys are raw X25519
// keys.
type wireguardSpec struct {
	Name       string         `json:"name"` // of the TUN device; empty: the device is firstFile
	MTU        int            `json:"mtu"`
	Port       uint16         `json:"port"` // UDP, on all addresses
	PrivateKey []byte         `json:"private_key"`
	PeerKey    []byte         `json:"peer_key"`
	Peer       netip.AddrPort `json:"peer"`
}

// start returns a running device that carries the packets of link.
func (s *wireguardSpec) start(link tun.Device) (*device.Device, error) {
	dev := device.NewDevice(link, conn.NewDefaultBind(), device.NewLogger(device.LogLevelError, "wireguard-go: "))
	err := dev.IpcSet(fmt.Sprintf(
		"private_key=%s\nlisten_port=%d\npublic_key=%s\nendpoint=%s\nallowed_ip=0.0.0.0/0\n",
		hex.EncodeToString(s.PrivateKey), s.Port, hex.EncodeToString(s.PeerKey), s.Peer))
	if err == nil {
		err = dev.Up()
	}
	if err != nil {
		dev.Close()
		return nil, fmt.Errorf("wireguard-go: %w", err)
	}
	return dev, nil
}

func (s *wireguardSpec) device() (tun.Device, error) {
	if s.Name != "" {
		return tun.CreateTUN(s.Name, s.MTU)
	}
	link, _, err := tun.CreateUnmonitoredTUNFromFD(firstFile)
	return foreignDevice{link, s.MTU}, err
}

// A foreignDevice is in another network namespace, where wireguard-go cannot look its MTU up.
type foreignDevice struct {
	tun.Device
	mtu int
}

func (d foreignDevice) MTU() (int, error) { return d.mtu, nil }

// A wireguardRole runs wireguard-go as its own main function does.
type wireguardRole struct{ spec wireguardSpec }

func (r *wireguardRole) run(ctx context.Context, ready func()) error {
	link, err := r.spec.device()
	if err != nil {
		return fmt.Errorf("wireguard-go: %w", err)
	}
	dev, err := r.spec.start(link)
	if err != nil {
		return err
	}
	defer dev.Close()
	ready()
	select {
	case <-ctx.Done():
		return nil
	case <-dev.Wait():
		return fmt.Errorf("wireguard-go: device %s went away", r.spec.Name)
	}
}

func (*wireguardRole) counters() traffic.Counters { return traffic.Counters{} }
