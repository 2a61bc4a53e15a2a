package apiserver

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// A GuestBackend has the invitations and guests of a swarm. Its calls fail on a node that is not a manager. A
// term is a name, an ID or the start of one.
type GuestBackend interface {
	CreateInvitation(ctx context.Context, req types.InviteRequest) (types.Invitation, error)
	Invitations(ctx context.Context) ([]types.Invitation, error)
	Invitation(ctx context.Context, term string) (types.Invitation, error)
	RemoveInvitation(ctx context.Context, term string) error
	Guests(ctx context.Context) ([]types.Guest, error)
	Guest(ctx context.Context, term string) (types.Guest, error)
	RemoveGuest(ctx context.Context, term string) error
	Replacements(ctx context.Context) ([]types.Replacement, error)
	// Instances returns the guests that serve sidecar services.
	Instances(ctx context.Context) ([]types.Instance, error)
}

// A GuestSource returns the backend of the node's present swarm, or an error outside one.
type GuestSource interface {
	GuestBackend() (GuestBackend, error)
}

// InvitationRoutes serves the calls about invitations, guests, replacements and instances.
func InvitationRoutes(source GuestSource) []router.Route {
	a := guestAPI(source.GuestBackend)
	return []router.Route{
		router.NewPostRoute("/ovnd/invitations", a.invite),
		router.NewGetRoute("/ovnd/invitations", listOf(a, GuestBackend.Invitations)),
		router.NewGetRoute("/ovnd/invitations/{id:.+}", oneOf(a, GuestBackend.Invitation)),
		router.NewDeleteRoute("/ovnd/invitations/{id:.+}", a.remove(GuestBackend.RemoveInvitation)),
		router.NewGetRoute("/ovnd/guests", listOf(a, GuestBackend.Guests)),
		router.NewGetRoute("/ovnd/guests/{id:.+}", oneOf(a, GuestBackend.Guest)),
		router.NewDeleteRoute("/ovnd/guests/{id:.+}", a.remove(GuestBackend.RemoveGuest)),
		router.NewGetRoute("/ovnd/replacements", listOf(a, GuestBackend.Replacements)),
		router.NewGetRoute("/ovnd/instances", listOf(a, GuestBackend.Instances)),
	}
}

type guestAPI func() (GuestBackend, error)

func (a guestAPI) invite(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var req types.InviteRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	b, err := a()
	if err != nil {
		return err
	}
	invitation, err := b.CreateInvitation(ctx, req)
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusCreated, invitation)
}

func listOf[T any](a guestAPI, list func(GuestBackend, context.Context) (T, error)) httputils.APIFunc {
	return oneOf(a, func(b GuestBackend, ctx context.Context, _ string) (T, error) { return list(b, ctx) })
}

func oneOf[T any](a guestAPI, get func(GuestBackend, context.Context, string) (T, error)) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
		b, err := a()
		if err != nil {
			return err
		}
		answer, err := get(b, ctx, vars["id"])
		if err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, answer)
	}
}

func (a guestAPI) remove(remove func(GuestBackend, context.Context, string) error) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
		b, err := a()
		if err == nil {
			err = remove(b, ctx, vars["id"])
		}
		if err == nil {
			w.WriteHeader(http.StatusNoContent)
		}
		return err
	}
}
