package portmap

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// NAT Port Mapping Protocol, RFC 6886.
const (
	natPMPVersion    = 0
	natPMPAddress    = 0 // opcodes
	natPMPMapUDP     = 1
	natPMPAnswerFlag = 0x80
)

type natPMP struct {
	path
	address netip.Addr // the router's, outside
	clock   clock
}

func (*natPMP) name() string { return "NAT-PMP" }

func (c *natPMP) probe(ctx context.Context) error {
	a, err := c.ask(ctx, []byte{natPMPVersion, natPMPAddress})
	c.address = a.address
	return err
}

func (c *natPMP) mapPort(ctx context.Context, external uint16) (lease, error) {
	a, err := c.ask(ctx, c.mapRequest(external, wantedLease))
	if err != nil {
		return lease{}, err
	}
	return newLease(netip.AddrPortFrom(c.address, a.external), a.lifetime)
}

func (c *natPMP) check(ctx context.Context, external netip.AddrPort) error {
	a, err := c.ask(ctx, []byte{natPMPVersion, natPMPAddress})
	switch {
	case err != nil:
		return err
	case a.restarted:
		return errRestarted
	case a.address != external.Addr():
		return errOtherAddress
	}
	return nil
}

func (c *natPMP) unmap(ctx context.Context, _ netip.AddrPort) error {
	_, err := c.ask(ctx, c.mapRequest(0, 0))
	return err
}

func (c *natPMP) mapRequest(external uint16, lifetime time.Duration) []byte {
	b := []byte{natPMPVersion, natPMPMapUDP, 0, 0}
	b = binary.BigEndian.AppendUint16(b, c.port)
	b = binary.BigEndian.AppendUint16(b, external)
	return binary.BigEndian.AppendUint32(b, uint32(lifetime/time.Second))
}

// ask sends a request and records the router's time. A refusal is an error.
func (c *natPMP) ask(ctx context.Context, request []byte) (natPMPAnswer, error) {
	a, err := exchange(ctx, c.path, request, func(b []byte) (natPMPAnswer, error) {
		a, err := parseNATPMP(b)
		if err == nil && (a.op != request[1] || a.result == 0 && a.op == natPMPMapUDP && a.internal != c.port) {
			err = errForeign
		}
		return a, err
	})
	if err != nil {
		return a, err
	}
	a.restarted = c.clock.restarted(time.Now(), a.epoch)
	if a.result != 0 {
		return natPMPAnswer{}, fmt.Errorf("refused: %s", natPMPResult(a.result))
	}
	return a, nil
}

type natPMPAnswer struct {
	op     byte
	result uint16
	epoch  uint32

	restarted bool // since the previous answer

	address netip.Addr // of answers to natPMPAddress

	// Of answers to natPMPMapUDP.
	internal, external uint16
	lifetime           time.Duration
}

// parseNATPMP parses an answer. It returns errForeign if b is no NAT-PMP answer.
func parseNATPMP(b []byte) (natPMPAnswer, error) {
	if len(b) >= 4 && b[0] == pcpVersion && b[1]&natPMPAnswerFlag != 0 {
		return natPMPAnswer{}, errors.New("the router does not speak NAT-PMP")
	}
	if len(b) < 8 || b[0] != natPMPVersion || b[1]&natPMPAnswerFlag == 0 {
		return natPMPAnswer{}, errForeign
	}
	a := natPMPAnswer{op: b[1] &^ natPMPAnswerFlag, result: binary.BigEndian.Uint16(b[2:]), epoch: binary.BigEndian.Uint32(b[4:])}
	switch {
	case a.result != 0: // the rest may be missing
	case a.op == natPMPAddress && len(b) >= 12:
		a.address = netip.AddrFrom4([4]byte(b[8:12]))
	case a.op == natPMPMapUDP && len(b) >= 16:
		a.internal, a.external = binary.BigEndian.Uint16(b[8:]), binary.BigEndian.Uint16(b[10:])
		a.lifetime = time.Duration(binary.BigEndian.Uint32(b[12:])) * time.Second
	default:
		return natPMPAnswer{}, errForeign
	}
	return a, nil
}

// natPMPResult describes a result code.
func natPMPResult(code uint16) string {
	texts := []string{"success", "unsupported version", "not authorized", "network failure", "no resources", "unsupported opcode"}
	if int(code) < len(texts) {
		return texts[code]
	}
	return fmt.Sprintf("result code %d", code)
}
