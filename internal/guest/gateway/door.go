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
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// certainAfter is how long a manager may take to apply its log, or a snapshot of raft.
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
	if full, ok := errors.AsType[model.FullError](err); ok {
		g.shortages.note(full)
		return refusal(wire.CodeFull, "%v", full)
	}
	switch {
	case cerrdefs.IsInvalidArgument(err):
		return refusal(wire.CodeInvalid, "%v", err)
	case cerrdefs.IsNotFound(err):
		return refusal(wire.CodeNotFound, "%v", err)
	case cerrdefs.IsConflict(err):
		return refusal(wire.CodeConflict, "%v", err)
	case cerrdefs.IsUnavailable(err) && !g.cfg.Swarm.HasLeader():
		return refusal(wire.CodeUnavailable, "the swarm has no leader, because its managers are electing one or too few are online: try again later")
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
	var reason string
	var err error
	switch {
	case first.Hello != nil:
		reason, err = g.admit(s, first.Hello)
	case first.Renew != nil:
		reason, err = g.renew(s, first.Renew)
	default:
		s.tellLeader()
		return
	}
	g.door.count(reason)
	switch {
	case err != nil:
		g.log.Debug("refused a guest", "from", from, "error", err)
		_ = s.link.Write(&wire.Message{Error: g.refusalOf(err)}) // the connection ends anyway
	case first.Hello != nil:
		s.run(first.Hello)
	default:
		_ = s.link.Write(&wire.Message{Welcome: s.describeInvitation()}) // or else the guest asks again
	}
}

// handshake returns a session whose key is proved but not admitted yet, or nil. Its first message has
// Hello, Renew or AskLeader.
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
	invitationID, key, ok := wire.Identify(secure.ConnectionState())
	inv := g.registry.invitation(invitationID)
	if !ok || inv == nil {
		return nil, nil
	}
	s := newSession(g, secure, inv, key, from)
	m, err := s.link.Read()
	if err != nil || m.Hello == nil && m.Renew == nil && !m.AskLeader {
		s.link.Close()
		return nil, nil
	}
	return s, m
}

// admit decides about a session, and registers it. reason is for the counters, and empty without an error.
func (g *Gateway) admit(s *session, hello *wire.Hello) (reason string, err error) {
	ctx, cancel := context.WithTimeout(g.ctx, 2*storeTimeout)
	defer cancel()
	s.name, s.moves = cmp.Or(directory.CleanHostname(hello.Hostname), "guest"), hello.Moves
	if hello.Revision < wire.Revision { // before it uses up its invitation
		return refusedOld, refusal(wire.CodeDenied, "%v", buildinfo.TooOld("guest "+s.name, wire.ReleasesWithoutRevision))
	}
	s.os, s.version = directory.CleanHostname(hello.OS), directory.CleanHostname(hello.Version)
	if reason, err := g.identify(ctx, s, hello); err != nil {
		return reason, err
	}
	if why := s.endReason(); why != "" {
		return refusedEnded, ended(why)
	}
	if !g.door.connects.of(s.guestID).Allow() {
		return refusedBusy, refusal(wire.CodeUnavailable, "this guest connects too often")
	}
	if hello.HasLink && !g.isInTouch(s.guestID) {
		return refusedStore, refusal(wire.CodeUnavailable, "manager %s is not in touch with the swarm yet", g.cfg.Hostname)
	}
	if err := g.register(ctx, s); err != nil {
		return refusedBusy, err
	}
	return "", nil
}

// identify gives a session the ID and the invitation of its key's guest. It stores a new guest for an unknown key.
func (g *Gateway) identify(ctx context.Context, s *session, hello *wire.Hello) (reason string, err error) {
	keyID := s.admission.Load().keyID
	switch {
	case g.registry.record(keyID) != nil:
		err = g.awaitStart(ctx)
	case hello.Secret == nil:
		err = g.checkKnowsAll(ctx)
	default:
		rec := guest{KeyID: keyID, ID: keyID, InvitationID: s.inv().ID, Ephemeral: hello.Ephemeral, Joined: s.since, JoinedFrom: s.from}
		s.describe(&rec)
		if reason, err = g.checkSecret(s.inv(), hello.Secret); err == nil {
			reason, err = g.enrol(ctx, s.inv(), rec)
		}
	}
	if err != nil {
		return cmp.Or(reason, refusedStore), err
	}
	rec := g.registry.guestOfKey(keyID)
	if rec == nil {
		return refusedEnded, ended(wire.ReasonNoRecord)
	}
	s.guestID = rec.ID
	s.admitBy(s.latestInvitation())
	return "", nil
}

// checkKnowsAll returns an error if the swarm may have a guest that the registry lacks.
func (g *Gateway) checkKnowsAll(ctx context.Context) error {
	if age, _ := g.registry.age(); age < certainAfter || g.catchUp(ctx) != nil {
		return refusal(wire.CodeUnavailable, "the manager does not know this guest yet")
	}
	return nil
}

// checkSecret returns an error unless a secret lets one more guest use an invitation now. Without the secret the other
// end learns nothing about the invitation.
func (g *Gateway) checkSecret(inv *invitation, secret []byte) (reason string, err error) {
	hash := sha256.Sum256(secret)
	if subtle.ConstantTimeCompare(hash[:], inv.SecretHash) != 1 {
		return refusedSecret, refusal(wire.CodeDenied, "the invitation's secret is wrong: copy it again")
	}
	if _, why := inv.end(time.Now()); why != "" {
		return refusedEnded, refusal(wire.CodeEnded, "%s: ask for a new one", why)
	}
	if !g.door.joins.of(inv.ID).Allow() {
		return refusedBusy, refusal(wire.CodeUnavailable, "too many machines are joining with invitation %s at once", inv.Name)
	}
	return "", nil
}

// enrol stores a guest's record, as the next use of its invitation.
func (g *Gateway) enrol(ctx context.Context, inv *invitation, rec guest) (reason string, err error) {
	select {
	case g.door.enrolling <- struct{}{}:
		defer func() { <-g.door.enrolling }()
	case <-ctx.Done():
		return refusedBusy, refusal(wire.CodeUnavailable, "too many machines are joining at once")
	}
	for g.registry.record(rec.KeyID) == nil {
		rec.Number = g.registry.uses(inv.ID) + 1
		if inv.Uses > 0 && rec.Number > inv.Uses {
			g.shortages.note(model.FullError{Cause: "invitation " + inv.Name + " is used up", Remedy: "create one with more --uses"})
			return refusedUsedUp, refusal(wire.CodeDenied, "invitation %s is used up: other machines have joined by it. Ask for a new one", inv.Name)
		}
		if rec.Renewals == 0 {
			if err := g.makeRoomForGuest(ctx, inv); err != nil {
				return refusedBusy, err
			}
		}
		data, _ := json.Marshal(rec) // it has only plain fields
		began := time.Now()
		_, err := g.cfg.Swarm.CreateRecord(ctx, rec.recordName(), data)
		if err != nil && !cerrdefs.IsAlreadyExists(err) { // or else another manager has given the number away
			return refusedStore, err
		}
		if err := g.registry.waitFor(ctx, func() bool { return g.registry.uses(inv.ID) >= rec.Number }); err != nil {
			return refusedStore, err
		}
		if err == nil {
			g.barrier.passed.Store(&began) // any own write that has come back is one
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
		return nil, refusal(wire.CodeUnavailable, "manager %s is stopping", g.cfg.Hostname)
	}
	if err := g.checkSessionsLocked(s.inv()); err != nil {
		return nil, err
	}
	g.sessions[s.guestID] = s
	wakeup.Signal(g.registered)
	return nil, nil
}

func (g *Gateway) unregister(s *session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.sessions, s.guestID)
	g.past.Add(&s.counters)
}
