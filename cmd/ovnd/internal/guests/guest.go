package guests

import (
	"context"
	"fmt"
	"strings"

	"github.com/docker/cli/cli/command/formatter"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

var guests = objectKind[types.Guest]{
	noun:  "guest",
	list:  (*ovnd.Client).Guests,
	get:   (*ovnd.Client).Guest,
	name:  func(g types.Guest) string { return g.Name },
	ended: func(g types.Guest) bool { return g.State == types.GuestEnded },
	table: "table {{.ID}}\t{{.Name}}\t{{.Invitation}}\t{{.Networks}}\t{{.From}}\t{{.Expires}}\t{{.Status}}",
	header: formatter.SubHeaderContext{
		"ID": "ID", "Name": "NAME", "Invitation": "INVITATION", "Networks": "NETWORKS", "From": "FROM", "Expires": "EXPIRES",
		"Status": "STATUS", "State": "STATE", "Joined": "JOINED", "Manager": "MANAGER", "Addresses": "ADDRESSES", "OS": "OS",
		"Version": "VERSION", "EndReason": "END REASON",
	},
	row: guestRow,
	filters: map[string]func(types.Guest) []string{
		"id":   func(g types.Guest) []string { return []string{g.ID} },
		"name": func(g types.Guest) []string { return []string{g.Name} },
		"invitation": func(g types.Guest) []string {
			return []string{g.Invitation, g.InvitationID, formatter.TruncateID(g.InvitationID)}
		},
		"network": func(g types.Guest) []string { return g.Networks },
		"state":   func(g types.Guest) []string { return []string{g.State} },
	},
}

func guestRow(g types.Guest) map[string]string {
	status, expires := g.State+" "+cli.Relative(g.Since), expiry(g.ExpiresAt)
	if g.State == types.GuestEnded {
		status, expires = fmt.Sprintf("ended %s: %s", cli.Relative(g.EndedAt), g.EndReason), "-"
	}
	return row{
		"ID": formatter.TruncateID(g.ID), "Name": g.Name, "Invitation": g.Invitation, "Networks": strings.Join(g.Networks, ","),
		"From": g.From.String(), "Expires": expires, "Status": status, "State": g.State, "Joined": cli.Relative(g.JoinedAt),
		"Manager": g.Manager, "Addresses": cli.Join(g.Addresses, ","), "OS": g.OS, "Version": g.Version, "EndReason": g.EndReason,
	}
}

// NewGuestCommand returns `guest`.
func NewGuestCommand(c *cli.CLI) *cobra.Command {
	cmd := cli.NewGroup("guest", "Manage the machines that have joined by an invitation",
		guests.newInspectCommand(c),
		guests.newListCommand(c),
		guests.newRemoveCommand(c, "End the access of one or more guests", func(ctx context.Context, api *ovnd.Client, ref string) error {
			return removeGuest(ctx, c, api, ref)
		}),
	)
	cmd.SuggestFor = []string{"guests"}
	return cmd
}

// removeGuest ends a guest's access, and warns if the machine can join again.
func removeGuest(ctx context.Context, c *cli.CLI, api *ovnd.Client, ref string) error {
	g, err := api.Guest(ctx, ref)
	if err != nil {
		return err
	}
	if err := api.RemoveGuest(ctx, g.ID); err != nil {
		return err
	}
	if i, err := api.Invitation(ctx, g.InvitationID); err == nil && i.State == types.InvitationActive {
		fmt.Fprintf(c.Err, "WARNING: the token of invitation %s still admits new machines, %s too. \"%s invite rm %[1]s\" ends the invitation, and the access of all its guests.\n", i.Name, g.Name, c.Program())
	}
	return nil
}
