package api

import (
	"context"

	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apicore"
)

// An unlistedBackend is an [OvndBackend] whose sandboxes can have lists of allowed hosts.
type unlistedBackend interface {
	OpenUnlisted(id string) (apicore.ProxySession, error)
}

func unlistedRoutes(streams context.Context, backend OvndBackend) []router.Route {
	b, ok := backend.(unlistedBackend)
	if !ok {
		return nil
	}
	open := func(_ context.Context, req types.UnlistedRequest) (struct{}, apicore.ProxySession, error) {
		s, err := b.OpenUnlisted(req.ID)
		return struct{}{}, s, err
	}
	check := func(types.UnlistedRequest) error { return nil }
	return []router.Route{router.NewPostRoute("/ovnd/unlisted", apicore.Session(streams, check, open))}
}
