package gateway

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	defaultLifetime = 7 * 24 * time.Hour
	maxLifetime     = 100 * 365 * 24 * time.Hour
	// maxInvitations limits those that have not ended.
	maxInvitations = 1000
	// maxReplace limits the services of one invitation.
	maxReplace = 64
	// minBandwidth is in bytes a second.
	minBandwidth = 10_000
	// shortID is the number of an ID's characters that lists print.
	shortID = 12
	// followerLag is how long a follower's copy of raft may lack what a user has just created.
	followerLag = 300 * time.Millisecond
)

var nameRE = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.@-]*$`)

func invalid(format string, args ...any) error {
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(format, args...))
}

func notFound(format string, args ...any) error {
	return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf(format, args...))
}

// ready returns an error unless this node is a manager and the registry follows raft.
func (g *Gateway) ready(ctx context.Context) error {
	if err := g.cfg.Swarm.CheckManager(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return g.registry.waitFor(ctx, func() bool { _, ok := g.registry.age(); return ok })
}

// CreateInvitation stores an invitation, and returns it with its token.
func (g *Gateway) CreateInvitation(ctx context.Context, req types.InviteRequest) (types.Invitation, error) {
	if err := cmp.Or(g.ready(ctx), checkInvite(&req)); err != nil {
		return types.Invitation{}, err
	}
	outline := g.cfg.Swarm.Outline()
	inv, err := newInvitation(&req, outline)
	if cerrdefs.IsNotFound(err) && len(outline.Managers) > 1 {
		time.Sleep(followerLag)
		inv, err = newInvitation(&req, g.cfg.Swarm.Outline())
	}
	if err != nil {
		return types.Invitation{}, err
	}
	token := inv.newToken()
	token.Managers = req.Managers
	if len(token.Managers) == 0 {
		token.Managers = g.managerAddrs(outline, inv)
	}
	if err := g.storeInvitation(ctx, inv); err != nil {
		return types.Invitation{}, err
	}
	out := g.describeInvitation(inv)
	out.Token = token.Encode()
	return out, nil
}

// checkInvite checks what needs no swarm, and completes the managers' addresses.
func checkInvite(req *types.InviteRequest) (err error) {
	switch {
	case len(req.Name) > 64 || !nameRE.MatchString(req.Name):
		return invalid("invalid name %q: use 1 to 64 characters from [a-zA-Z0-9_.@-], starting with a letter or digit", req.Name)
	case len(req.Networks) == 0:
		return invalid("an invitation needs a network: give --network NAME")
	case len(req.Networks) > wire.MaxNetworks:
		return invalid("--network: an invitation can have at most %d networks", wire.MaxNetworks)
	case len(req.Replace) > maxReplace:
		return invalid("--replace: an invitation can have at most %d services", maxReplace)
	case len(req.Services) > maxReplace:
		return invalid("--service: an invitation can have at most %d services", maxReplace)
	case req.Uses < 0 || req.Uses > maxGuests:
		return invalid("--uses: want a number from 1 to %d, or 0 for any number of machines", maxGuests)
	case req.Expires > int64(maxLifetime/time.Second):
		return invalid(`--expires: that is more than 100 years: use "never"`)
	case req.Bandwidth != 0 && req.Bandwidth < minBandwidth:
		return invalid("--bandwidth: want at least %d bytes a second, or 0 for no limit", minBandwidth)
	case len(req.Managers) > wire.MaxManagers:
		return invalid("--addr: a token can have at most %d addresses", wire.MaxManagers)
	}
	for i, addr := range req.Managers {
		if req.Managers[i], err = wire.ManagerAddr(addr); err != nil {
			return invalid("--addr: %v", err)
		}
	}
	return nil
}

// newInvitation looks the request's networks and services up.
func newInvitation(req *types.InviteRequest, o *model.Outline) (*invitation, error) {
	inv := &invitation{Name: req.Name, Uses: req.Uses, Bandwidth: req.Bandwidth, Created: time.Now()}
	if req.Expires >= 0 {
		inv.Expires = inv.Created.Add(cmp.Or(time.Duration(req.Expires)*time.Second, defaultLifetime))
	}
	for _, term := range req.Networks {
		n, found, err := directory.FindNetwork(o.Networks, term, func(n model.Network) (id, name string) { return n.ID, n.Name })
		switch {
		case err != nil:
			return nil, invalid("--network: %v", err)
		case !found || term == "":
			return nil, model.NotFoundError{Kind: model.KindNetwork, Name: term, Detail: ` among the swarm's overlay networks: "ovnd network ls" lists them`}
		case n.Ingress:
			return nil, invalid("--network: %s is the ingress network, which has the tasks of all published services: name another", n.Name)
		case !slices.Contains(inv.Networks, n.Name):
			inv.Networks = append(inv.Networks, n.Name)
		}
	}
	for _, term := range req.Replace {
		s, err := inv.serviceFor("--replace", term, o)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(inv.Replace, s.Name) {
			inv.Replace = append(inv.Replace, s.Name)
		}
	}
	return inv, cmp.Or(inv.addServices(req.Services, o), inv.addGrants(req.Allow, o))
}

// serviceFor returns the service on the invitation's networks that the value of a flag names.
func (i *invitation) serviceFor(flag, term string, o *model.Outline) (*model.ServiceOutline, error) {
	s, err := findReplaceable(o, term, i.Networks)
	switch {
	case err != nil:
		return nil, err
	case s == nil:
		return nil, fmt.Errorf("%s: %w", flag, model.NotFoundError{Kind: model.KindService, Name: term, Detail: `: "ovnd service ls" lists them`})
	case len(sharedNetworks(o, s, i.Networks)) == 0:
		return nil, invalid("%s: service %s is on none of the invitation's networks: add one of the service's networks with --network", flag, s.Name)
	}
	return s, nil
}

// newToken gives the invitation its ID, key and secret.
func (i *invitation) newToken() *wire.Token {
	t := new(wire.Token)
	i.Key = make([]byte, ed25519.SeedSize)
	rand.Read(i.Key)
	rand.Read(t.ID[:])
	rand.Read(t.Secret[:])
	t.Pin = wire.PinOf(ed25519.NewKeyFromSeed(i.Key).Public().(ed25519.PublicKey))
	hash := sha256.Sum256(t.Secret[:])
	i.ID, i.SecretHash = t.InvitationID(), hash[:]
	return t
}

// managerAddrs returns the addresses of the managers, this one's first.
func (g *Gateway) managerAddrs(o *model.Outline, inv *invitation) (addrs []string) {
	_, advertise, _ := g.cfg.Swarm.Addrs()
	if name := g.cfg.Swarm.AdvertisedName(); name != "" {
		addrs = append(addrs, net.JoinHostPort(name, strconv.Itoa(int(advertise.Port()))))
	}
	addrs = append(addrs, advertise.String())
	for _, addr := range inv.managersFor(o) {
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs[:min(len(addrs), wire.MaxManagers)]
}

func (g *Gateway) storeInvitation(ctx context.Context, inv *invitation) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	taken := cerrdefs.ErrAlreadyExists.WithMessage(fmt.Sprintf(`invitation %s exists already: choose another name, or end it with "ovnd invite rm %[1]s"`, inv.Name))
	live := 0
	for _, other := range g.registry.allInvitations() {
		same := strings.EqualFold(other.Name, inv.Name)
		if same {
			inv.Number = max(inv.Number, other.Number+1)
		}
		if !other.live(inv.Created) {
			continue
		}
		if same {
			return taken
		}
		live++
	}
	if live >= maxInvitations {
		return invalid(`the swarm has %d invitations, which is its limit: end some with "ovnd invite rm"`, live)
	}
	data, _ := json.Marshal(inv) // it has only plain fields
	_, err := g.cfg.Swarm.CreateRecord(ctx, inv.recordName(), data)
	if cerrdefs.IsAlreadyExists(err) {
		return taken
	}
	if err != nil {
		return err
	}
	return g.registry.waitFor(ctx, func() bool { return g.registry.invitation(inv.ID) != nil })
}

func (g *Gateway) describeInvitation(inv *invitation) types.Invitation {
	out := types.Invitation{
		ID: inv.ID, Name: inv.Name, Networks: inv.Networks, Replace: inv.Replace, Services: inv.Services, Allow: inv.grantTexts(),
		State: types.InvitationActive, CreatedAt: inv.Created, ExpiresAt: inv.Expires, RemovedAt: inv.Removed,
		Used: g.registry.uses(inv.ID), Uses: inv.Uses, Bandwidth: inv.Bandwidth,
	}
	switch {
	case !inv.Removed.IsZero():
		out.State = types.InvitationRemoved
	case !inv.live(time.Now()):
		out.State = types.InvitationExpired
	case inv.Uses > 0 && out.Used >= inv.Uses:
		out.State = types.InvitationUsedUp
	}
	return out
}

// Invitations returns all invitations, the oldest first.
func (g *Gateway) Invitations(ctx context.Context) ([]types.Invitation, error) {
	list := []types.Invitation{}
	if err := g.ready(ctx); err != nil {
		return nil, err
	}
	for _, inv := range g.registry.allInvitations() {
		list = append(list, g.describeInvitation(inv))
	}
	return list, nil
}

// Invitation returns the invitation with a name, an ID or the start of one.
func (g *Gateway) Invitation(ctx context.Context, term string) (types.Invitation, error) {
	list, err := g.Invitations(ctx)
	if err != nil {
		return types.Invitation{}, err
	}
	return find("invitation", term, list, func(i types.Invitation) (id, name string, ended bool) {
		return i.ID, i.Name, i.State == types.InvitationRemoved || i.State == types.InvitationExpired
	})
}

// RemoveInvitation ends an invitation and the access of its guests. Its record stays.
func (g *Gateway) RemoveInvitation(ctx context.Context, term string) error {
	found, err := g.Invitation(ctx, term)
	if err != nil {
		return err
	}
	return g.update(ctx, func() (model.Record, any) {
		inv := g.registry.invitation(found.ID)
		if inv == nil {
			return model.Record{}, nil
		}
		changed := *inv
		changed.Removed = cmp.Or(inv.Removed, time.Now())
		return inv.record, changed
	})
}

// update stores the value that change makes of a record, unless it is nil or the same. It tries again if
// another manager was quicker, and returns when the registry has the result.
func (g *Gateway) update(ctx context.Context, change func() (old model.Record, value any)) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for {
		old, value := change()
		data, _ := json.Marshal(value) // records have only plain fields
		if value == nil || slices.Equal(data, old.Data) {
			return nil
		}
		_, err := g.cfg.Swarm.UpdateRecord(ctx, model.Record{ID: old.ID, Version: old.Version, Data: data})
		if err != nil && !cerrdefs.IsConflict(err) {
			return err
		}
		behind := g.registry.waitFor(ctx, func() bool { now, _ := change(); return now.Version != old.Version })
		if err == nil || behind != nil {
			return behind
		}
	}
}

// find looks an object up as Docker does: by ID, else by name, else by the start of its ID. Of those with
// one name it prefers the one that has not ended, and else the last. An ID as lists print it counts as an
// ID, because guests choose their names.
func find[T any](kind, term string, list []T, describe func(T) (id, name string, ended bool)) (T, error) {
	var byID, live, past, begun []T
	for _, item := range list {
		switch id, name, ended := describe(item); {
		case id == term, len(term) >= shortID && strings.HasPrefix(id, term):
			byID = append(byID, item)
		case strings.EqualFold(name, term) && ended:
			past = []T{item}
		case strings.EqualFold(name, term):
			live = append(live, item)
		case term != "" && strings.HasPrefix(id, term):
			begun = append(begun, item)
		}
	}
	var none T
	for _, matches := range [][]T{byID, live, past, begun} {
		if len(matches) == 1 {
			return matches[0], nil
		}
		if len(matches) > 1 {
			return none, invalid("%s %s is ambiguous (%d matches found): use its ID", kind, term, len(matches))
		}
	}
	return none, notFound("%s %s not found", kind, term)
}
