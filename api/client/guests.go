package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/ovnd/ovnd/api/types"
)

// CreateInvitation creates an invitation on a manager. Only this answer has its token.
func (c *Client) CreateInvitation(ctx context.Context, req types.InviteRequest) (types.Invitation, error) {
	return report[types.Invitation](ctx, c, http.MethodPost, "/ovnd/invitations", req)
}

// Invitations lists all invitations, also those that have ended.
func (c *Client) Invitations(ctx context.Context) ([]types.Invitation, error) {
	return report[[]types.Invitation](ctx, c, http.MethodGet, "/ovnd/invitations", nil)
}

// Invitation returns an invitation by its name, its ID or the start of that.
func (c *Client) Invitation(ctx context.Context, id string) (types.Invitation, error) {
	return report[types.Invitation](ctx, c, http.MethodGet, "/ovnd/invitations/"+url.PathEscape(id), nil)
}

// RemoveInvitation ends an invitation and the access of its guests.
func (c *Client) RemoveInvitation(ctx context.Context, id string) error {
	_, err := call[struct{}](ctx, c, http.MethodDelete, "/ovnd/invitations/"+url.PathEscape(id), nil)
	return err
}

// Guests lists all guests, also those whose access has ended.
func (c *Client) Guests(ctx context.Context) ([]types.Guest, error) {
	return report[[]types.Guest](ctx, c, http.MethodGet, "/ovnd/guests", nil)
}

// Guest returns a guest by its name, its ID or the start of that.
func (c *Client) Guest(ctx context.Context, id string) (types.Guest, error) {
	return report[types.Guest](ctx, c, http.MethodGet, "/ovnd/guests/"+url.PathEscape(id), nil)
}

// RemoveGuest ends the access of one guest.
func (c *Client) RemoveGuest(ctx context.Context, id string) error {
	_, err := call[struct{}](ctx, c, http.MethodDelete, "/ovnd/guests/"+url.PathEscape(id), nil)
	return err
}

// Instances lists the guests that serve sidecar services.
func (c *Client) Instances(ctx context.Context) ([]types.Instance, error) {
	return report[[]types.Instance](ctx, c, http.MethodGet, "/ovnd/instances", nil)
}

// Replacements lists the services whose place a program has taken.
func (c *Client) Replacements(ctx context.Context) ([]types.Replacement, error) {
	return report[[]types.Replacement](ctx, c, http.MethodGet, "/ovnd/replacements", nil)
}

// Services lists the services that the node or guest can reach on these networks, or on all if
// networks is empty.
func (c *Client) Services(ctx context.Context, networks []string) ([]types.ReachableService, error) {
	path := "/ovnd/services"
	if len(networks) > 0 {
		path += "?" + url.Values{"network": networks}.Encode()
	}
	return report[[]types.ReachableService](ctx, c, http.MethodGet, path, nil)
}

// Replaceable returns what a program needs to take a service's place, or the reason why it may not.
func (c *Client) Replaceable(ctx context.Context, service string) (types.ReplaceTarget, error) {
	return call[types.ReplaceTarget](ctx, c, http.MethodGet, "/ovnd/replaceable/"+url.PathEscape(service), nil)
}

// OpenReplace makes a program of the machine take a service's place. ctx is the session's.
func (c *Client) OpenReplace(ctx context.Context, req types.ReplaceRequest) (*Session, error) {
	return c.openSession(ctx, "/ovnd/replace", req)
}
