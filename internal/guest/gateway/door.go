package gateway

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

// certainAfter is how long a manager must have followed raft before it tells a guest that the swarm has no
// record of it.
const certainAfter = 10 * time.Second

func refusal(code, format string, args ...any) *wire.Error {
	return &wire.Error{Code: code, Text: fmt.Sprintf(format, args...)}
}

// refusalOf returns an error as guests get it. Errors without a class may have details of the swarm, and go
// to the log only.
func (g *Gateway) refusalOf(err error) *wire.Error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		return e
	}
	switch {
	case cerrdefs.IsInvalidArgument(err):
		return refusal(wire.CodeInvalid, "%v", err)
	case cerrdefs.IsNotFound(err):
		return refusal(wire.CodeNotFound, "%v", err)
	case cerrdefs.IsConflict(err):
		return refusal(wire.CodeConflict, "%v", err)
	case cerrdefs.IsUnavailable(err) && !g.cfg.Swarm.HasLeader():
		return refusal(wire.CodeUnavailable, "the swarm has no leader, because too few of its managers are online: try again later")
	}
	g.log.Warn("cannot serve a guest", "error", err)
	return refusal(wire.CodeUnavailable, "manager %s cannot do that now: try again, or see its log", g.cfg.Hostname)
}

func ended(reason string) *wire.Error {
	return refusal(wire.CodeEnded, "access has ended: %s. Ask for a new invitation", reason)
}

// Accept takes a connection to the manager's port that asks for [wire.Protocol]. It does not block.
func (g *Gateway) Accept(conn net.Conn) {
	remote, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
	from := remote.Addr().Unmap().WithZone("")
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil || g.leaving.Load() || !g.door.enter(conn, from) {
		_ = conn.Close()
		return
	}
	g.connections.Go(func() { g.serve(conn, from) })
}

// serve runs a connection that has entered the door to its end.
func (g *Gateway) serve(conn net.Conn, from netip.Addr) {
	defer conn.Close()
	if tcp, ok := conn.(interface{ SetKeepAlive(bool) error }); ok {
		_ = tcp.SetKeepAlive(false) // the link has its own
	}
	s, first := g.handshake(conn, from)
	evicted := g.door.pending.Leave(conn)
	if s == nil {
		reason := refusedHandshake
		if evicted {
			reason = refusedBusy
		}
		g.door.count(reason)
		return
	}
	defer s.link.Close()
	if first.Hello == nil {
		s.tellLeader()
		return
	}
	reason, err := g.admit(s, first.Hello)
	g.door.count(reason)
	if err != nil {
		g.log.Debug("refused a guest", "from", from, "error", err)
		_ = s.link.Write(&wire.Message{Error: g.refusalOf(err)}) // the connection ends anyway
		return
	}
	s.run(first.Hello)
}

// handshake returns a session whose key is proved but not admitted yet, or nil. Its first message has
// Hello or AskLeader.
func (g *Gateway) handshake(conn net.Conn, from netip.Addr) (*session, *wire.Message) {
	ctx, cancel := context.WithTimeout(g.ctx, helloTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if g.ready(ctx) != nil {
		return nil, nil
	}
	secure := tls.Server(conn, wire.ServerTLS(func(id string) *tls.Certificate {
		if inv := g.registry.invitation(id); inv != nil {
			return inv.cert()
		}
		return nil
	}))
	if secure.Handshake() != nil {
		return nil, nil
	}
	invitationID, guestID, ok := wire.Identify(secure.ConnectionState())
	inv := g.registry.invitation(invitationID)
	if !ok || inv == nil {
		return nil, nil
	}
	s := newSession(g, secure, inv, guestID, from)
	m, err := s.link.Read()
	greeted := err == nil && m.Hello != nil
	asksLeader := err == nil && m.AskLeader
	if !greeted && !asksLeader {
		s.link.Close()
		return nil, nil
	}
	return s, m
}

// admit decides about a session, and registers it. reason is for the counters, and empty without an error.
func (g *Gateway) admit(s *session, hello *wire.Hello) (reason string, err error) {
	ctx, cancel := context.WithTimeout(g.ctx, 2*storeTimeout)
	defer cancel()
	s.name = cmp.Or(directory.CleanHostname(hello.Hostname), "guest")
	s.moves = hello.Moves
	s.os, s.version = directory.CleanHostname(hello.OS), directory.CleanHostname(hello.Version)
	if g.registry.guest(s.guestID) == nil {
		if reason, err := g.admitNew(ctx, s, hello); err != nil {
			return reason, err
		}
	}
	if why := s.endReason(); why != "" {
		return refusedEnded, ended(why)
	}
	if !g.door.connects.of(s.guestID).Allow() {
		return refusedBusy, refusal(wire.CodeUnavailable, "this guest connects too often")
	}
	if err := g.register(ctx, s); err != nil {
		return refusedBusy, err
	}
	return "", nil
}

// admitNew decides about a key that the registry does not have. Without the secret the other end learns
// nothing about the invitation.
func (g *Gateway) admitNew(ctx context.Context, s *session, hello *wire.Hello) (reason string, err error) {
	if hello.Secret == nil {
		if age, _ := g.registry.age(); age < certainAfter || !g.cfg.Swarm.HasLeader() {
			return refusedStore, refusal(wire.CodeUnavailable, "the manager does not know this guest yet")
		}
		return refusedEnded, ended(wire.ReasonNoRecord)
	}
	hash := sha256.Sum256(hello.Secret)
	if subtle.ConstantTimeCompare(hash[:], s.inv.SecretHash) != 1 {
		return refusedSecret, refusal(wire.CodeDenied, "the invitation's secret is wrong: copy it again")
	}
	if _, why := s.inv.end(time.Now()); why != "" {
		return refusedEnded, refusal(wire.CodeEnded, "%s: ask for a new one", why)
	}
	if !g.door.joins.of(s.inv.ID).Allow() {
		return refusedBusy, refusal(wire.CodeUnavailable, "too many machines join by invitation %s at once", s.inv.Name)
	}
	select {
	case g.door.enrolling <- struct{}{}:
		defer func() { <-g.door.enrolling }()
	case <-ctx.Done():
		return refusedBusy, refusal(wire.CodeUnavailable, "too many machines join at once")
	}
	return g.enrol(ctx, s, hello.Ephemeral)
}

// enrol stores a new guest, as the next use of its invitation.
func (g *Gateway) enrol(ctx context.Context, s *session, ephemeral bool) (reason string, err error) {
	for g.registry.guest(s.guestID) == nil {
		rec := &guest{ID: s.guestID, InvitationID: s.inv.ID, Number: g.registry.uses(s.inv.ID) + 1, Ephemeral: ephemeral, Joined: s.since, JoinedFrom: s.from}
		if s.inv.Uses > 0 && rec.Number > s.inv.Uses {
			return refusedUsedUp, refusal(wire.CodeDenied, "invitation %s is used up: other machines have joined by it. Ask for a new one", s.inv.Name)
		}
		if err := g.makeRoomForGuest(ctx, s.inv); err != nil {
			return refusedBusy, err
		}
		s.describe(rec)
		data, _ := json.Marshal(rec) // it has only plain fields
		_, err := g.cfg.Swarm.CreateRecord(ctx, rec.recordName(), data)
		if err != nil && !cerrdefs.IsAlreadyExists(err) { // or else another manager has given the number away
			return refusedStore, err
		}
		if err := g.registry.waitFor(ctx, func() bool { return g.registry.uses(s.inv.ID) >= rec.Number }); err != nil {
			return refusedStore, err
		}
	}
	return "", nil
}

// register makes a session its guest's only one.
func (g *Gateway) register(ctx context.Context, s *session) error {
	for {
		old, err := g.tryRegister(s)
		if old == nil {
			return err
		}
		old.end(errSuperseded)
		select {
		case <-old.done:
		case <-ctx.Done():
			return refusal(wire.CodeUnavailable, "the guest's last connection has not ended yet")
		}
	}
}

var errSuperseded = refusal(wire.CodeSuperseded, "another program has connected with this guest's identity: give each a state directory of its own")

func (g *Gateway) tryRegister(s *session) (old *session, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch old = g.sessions[s.guestID]; {
	case old != nil:
		return old, nil
	case g.ctx.Err() != nil:
		return nil, refusal(wire.CodeUnavailable, "manager %s stops", g.cfg.Hostname)
	}
	if err := g.checkSessionsLocked(s.inv); err != nil {
		return nil, err
	}
	g.sessions[s.guestID] = s
	syncs.Signal(g.registered)
	return nil, nil
}

func (g *Gateway) unregister(s *session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.sessions, s.guestID)
	g.past.Add(&s.counters)
}
