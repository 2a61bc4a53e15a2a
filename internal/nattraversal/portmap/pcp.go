package portmap

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// Port Control Protocol, RFC 6887.
const (
	pcpVersion    = 2
	pcpAnnounce   = 0 // opcodes
	pcpMap        = 1
	pcpAnswerFlag = 0x80
	pcpHeader     = 24 // bytes
	pcpMapMessage = 60
	protocolUDP   = 17
)

type pcp struct {
	path
	nonce [12]byte // identifies the mapping's owner
	clock clock
}

func (*pcp) name() string { return "PCP" }

func (c *pcp) probe(ctx context.Context) error {
	_, err := c.ask(ctx, c.request(pcpAnnounce, 0))
	return err
}

func (c *pcp) mapPort(ctx context.Context, external uint16) (lease, error) {
	a, err := c.ask(ctx, c.mapRequest(external, wantedLease))
	switch {
	case err != nil:
		return lease{}, err
	case a.result != 0:
		return lease{}, fmt.Errorf("refused: %s", pcpResult(a.result))
	}
	return newLease(a.external, a.lifetime)
}

func (c *pcp) check(ctx context.Context, _ netip.AddrPort) error {
	a, err := c.ask(ctx, c.request(pcpAnnounce, 0))
	if err == nil && a.restarted {
		err = errRestarted
	}
	return err
}

func (c *pcp) unmap(ctx context.Context, _ netip.AddrPort) error {
	_, err := c.ask(ctx, c.mapRequest(0, 0))
	return err
}

func (c *pcp) request(op byte, lifetime time.Duration) []byte {
	b := []byte{pcpVersion, op, 0, 0}
	b = binary.BigEndian.AppendUint32(b, uint32(lifetime/time.Second))
	client := c.local.As16()
	return append(b, client[:]...)
}

func (c *pcp) mapRequest(external uint16, lifetime time.Duration) []byte {
	b := append(c.request(pcpMap, lifetime), c.nonce[:]...)
	b = append(b, protocolUDP, 0, 0, 0)
	b = binary.BigEndian.AppendUint16(b, c.port)
	b = binary.BigEndian.AppendUint16(b, external)
	anyIPv4 := netip.IPv4Unspecified().As16()
	return append(b, anyIPv4[:]...)
}

// ask sends a request and records the router's time. The answer may be a refusal.
func (c *pcp) ask(ctx context.Context, request []byte) (pcpAnswer, error) {
	a, err := exchange(ctx, c.path, request, func(b []byte) (pcpAnswer, error) {
		a, err := parsePCP(b)
		if err == nil && (a.op != request[1] || a.op == pcpMap && (a.nonce != c.nonce || a.internal != c.port)) {
			err = errForeign
		}
		return a, err
	})
	if err == nil {
		a.restarted = c.clock.restarted(time.Now(), a.epoch)
	}
	return a, err
}

type pcpAnswer struct {
	op, result byte
	lifetime   time.Duration
	epoch      uint32
	restarted  bool // since the previous answer

	// Of answers to MAP.
	nonce    [12]byte
	internal uint16
	external netip.AddrPort
}

// parsePCP parses an answer. It returns errForeign if b is no PCP answer.
func parsePCP(b []byte) (pcpAnswer, error) {
	if len(b) >= 4 && b[0] < pcpVersion && b[1]&pcpAnswerFlag != 0 {
		return pcpAnswer{}, errors.New("the router does not speak PCP")
	}
	if len(b) < pcpHeader || b[0] != pcpVersion || b[1]&pcpAnswerFlag == 0 {
		return pcpAnswer{}, errForeign
	}
	a := pcpAnswer{
		op:       b[1] &^ pcpAnswerFlag,
		result:   b[3],
		lifetime: time.Duration(binary.BigEndian.Uint32(b[4:])) * time.Second,
		epoch:    binary.BigEndian.Uint32(b[8:]),
	}
	if a.op != pcpMap {
		return a, nil
	}
	if len(b) < pcpMapMessage || b[36] != protocolUDP {
		return pcpAnswer{}, errForeign
	}
	copy(a.nonce[:], b[24:])
	a.internal = binary.BigEndian.Uint16(b[40:])
	a.external = netip.AddrPortFrom(netip.AddrFrom16([16]byte(b[44:60])).Unmap(), binary.BigEndian.Uint16(b[42:]))
	return a, nil
}

// pcpResult describes a result code.
func pcpResult(code byte) string {
	texts := []string{
		"success", "unsupported version", "not authorized", "malformed request", "unsupported opcode", "unsupported option",
		"malformed option", "network failure", "no resources", "unsupported protocol", "quota exceeded",
		"cannot provide the external address or port", "address mismatch: another router stands in between", "excessive remote peers",
	}
	if int(code) < len(texts) {
		return texts[code]
	}
	return fmt.Sprintf("result code %d", code)
}
