package guests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/docker/cli/cli/command/formatter"
	units "github.com/docker/go-units"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

var invitations = objectKind[types.Invitation]{
	noun: "invitation",
	list: (*ovnd.Client).Invitations,
	get:  (*ovnd.Client).Invitation,
	name: func(i types.Invitation) string { return i.Name },
	ended: func(i types.Invitation) bool {
		return i.State == types.InvitationExpired || i.State == types.InvitationRemoved
	},
	table: "table {{.ID}}\t{{.Name}}\t{{.Networks}}\t{{.Allow}}\t{{.Replace}}\t{{.Uses}}\t{{.Expires}}\t{{.State}}",
	header: formatter.SubHeaderContext{
		"ID": "ID", "Name": "NAME", "Networks": "NETWORKS", "Allow": "LIMITED TO", "Replace": "MAY REPLACE", "Uses": "USES",
		"Expires": "EXPIRES", "State": "STATE", "Created": "CREATED",
	},
	row: func(i types.Invitation) map[string]string {
		uses := strconv.Itoa(i.Used)
		if i.Uses > 0 {
			uses += "/" + strconv.Itoa(i.Uses)
		}
		return row{
			"ID": formatter.TruncateID(i.ID), "Name": i.Name, "Networks": strings.Join(i.Networks, ","),
			"Allow": strings.Join(i.Allow, ","), "Replace": strings.Join(i.Replace, ","), "Uses": uses, "Expires": expiry(i.ExpiresAt), "State": i.State,
			"Created": cli.Relative(i.CreatedAt),
		}
	},
	filters: map[string]func(types.Invitation) []string{
		"id":      func(i types.Invitation) []string { return []string{i.ID} },
		"name":    func(i types.Invitation) []string { return []string{i.Name} },
		"network": func(i types.Invitation) []string { return i.Networks },
		"state":   func(i types.Invitation) []string { return []string{i.State} },
	},
}

// NewInviteCommand returns `invite`.
func NewInviteCommand(c *cli.CLI) *cobra.Command {
	cmd := cli.NewGroup("invite", "Let laptops and CI jobs use networks as guests",
		newInviteCreateCommand(c),
		invitations.newInspectCommand(c),
		invitations.newListCommand(c),
		invitations.newRemoveCommand(c, "Remove one or more invitations, and end the access of their guests",
			func(ctx context.Context, api *ovnd.Client, ref string) error { return api.RemoveInvitation(ctx, ref) }),
	)
	cmd.SuggestFor = []string{"invitation", "invitations", "invites"}
	return cmd
}

// inviteFlags are the flags of `invite create`.
type inviteFlags struct {
	req                types.InviteRequest
	expires, bandwidth string
	quiet              bool
}

func newInviteCreateCommand(c *cli.CLI) *cobra.Command {
	var f inviteFlags
	cmd := &cobra.Command{
		Use:   "create [OPTIONS] NAME",
		Short: "Create an invitation",
		Long: `Create an invitation, and print the command with which a machine joins as a guest.
A guest reaches the given networks, attachable or not, and nothing else. It runs no
tasks and gets no secrets. The token is printed only once.`,
		Example: `  ovnd invite create carol --network staging_default --uses 1
  ovnd invite create dev --network staging_default --replace staging_web --expires 12h
  ovnd invite create contractor --network shop_default --allow web:80
  ovnd invite create ci --network test --expires never --addr swarm.example.com -q`,
		Args:              cli.OneArg,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: c.WithAPI(func(ctx context.Context, api *ovnd.Client, args []string) error {
			req, err := f.request(args[0], time.Now())
			if err != nil {
				return err
			}
			made, err := api.CreateInvitation(ctx, req)
			switch {
			case err != nil:
				return err
			case f.quiet:
				fmt.Fprintln(c.Out, made.Token)
				return nil
			}
			printInvitation(c.Out, made, f.expires == "")
			if len(req.Managers) == 0 {
				printReach(ctx, c.Out, api)
			}
			return nil
		}),
	}
	flags := cmd.Flags()
	flags.StringSliceVar(&f.req.Networks, "network", nil, "Network that guests may use; repeat for more")
	flags.StringSliceVar(&f.req.Replace, "replace", nil, "Service that guests may replace, and whose environment variables they may read; repeat for more")
	flags.StringSliceVar(&f.req.Services, "service", nil, `Sidecar service (see "service create --sidecar") that guests may join with "up --service"; repeat for more`)
	flags.StringSliceVar(&f.req.Allow, "allow", nil, `Limit guests to this SERVICE:PORT, and hide other names; PORT may be a range, end in "/udp", or be "all"; repeat for more`)
	flags.StringVar(&f.expires, "expires", "", `End of access: a duration (15s, 12h, 7d, 2w), a date (2030-01-31, at its end), a time (2030-01-31T18:00) or "never" (default a week)`)
	flags.IntVar(&f.req.Uses, "uses", 0, "Number of machines that may join (default any number)")
	flags.StringVar(&f.bandwidth, "bandwidth", "", "Rate limit for each guest and direction, in bytes (5MB) or bits (40Mbit) per second")
	flags.StringSliceVar(&f.req.Managers, "addr", nil, "HOST[:PORT] at which guests reach a manager; repeat for more (default the advertised addresses)")
	flags.BoolVarP(&f.quiet, "quiet", "q", false, "Only display the token")
	_ = cmd.RegisterFlagCompletionFunc("network", c.CompleteNetworks)
	_ = cmd.RegisterFlagCompletionFunc("replace", c.CompleteServices)
	_ = cmd.RegisterFlagCompletionFunc("service", c.CompleteServices)
	cli.CompleteValues(cmd, "expires", "1h", "12h", "1d", "1w", "30d", "never")
	return cmd
}

func (f *inviteFlags) request(name string, now time.Time) (req types.InviteRequest, err error) {
	req = f.req
	req.Name = name
	switch {
	case len(req.Networks) == 0:
		return req, errors.New(`an invitation needs a network: give --network NAME ("ovnd network ls" lists them)`)
	case req.Uses < 0:
		return req, fmt.Errorf("--uses: %d is not a number of machines", req.Uses)
	}
	if req.Expires, err = parseExpires(f.expires, now); err != nil {
		return req, fmt.Errorf("--expires: %w", err)
	}
	if req.Bandwidth, err = parseBandwidth(f.bandwidth); err != nil {
		return req, fmt.Errorf("--bandwidth: %w", err)
	}
	return req, nil
}

// parseExpires returns the value of [types.InviteRequest.Expires].
func parseExpires(s string, now time.Time) (seconds int64, err error) {
	switch s {
	case "":
		return 0, nil
	case "never":
		return -1, nil
	}
	left, ok := timeLeft(s, now)
	switch {
	case !ok:
		return 0, fmt.Errorf(`%q: want a duration such as 12h, 7d or 2w, a date such as 2030-01-31, or "never"`, s)
	case left <= 0:
		return 0, fmt.Errorf(`%q is not in the future; for no end, give "never"`, s)
	}
	return int64(math.Ceil(left.Seconds())), nil
}

// timeLeft reads a duration, or returns the time until a local date or time.
func timeLeft(s string, now time.Time) (left time.Duration, ok bool) {
	if t, err := time.ParseInLocation(time.DateOnly, s, now.Location()); err == nil {
		return t.AddDate(0, 0, 1).Add(-time.Second).Sub(now), true
	}
	if t, ok := cli.ParseTime(s, now.Location()); ok {
		return t.Sub(now), true
	}
	return cli.ParseDuration(s)
}

// parseBandwidth returns bytes a second, or 0 for an empty text.
func parseBandwidth(s string) (int64, error) {
	if s == "" {
		return 0, nil
	}
	size, bits := strings.CutSuffix(strings.TrimSuffix(s, "/s"), "bit")
	n, err := units.FromHumanSize(size)
	if bits {
		n /= 8
	}
	if err != nil || n <= 0 {
		return 0, fmt.Errorf("%q: want a rate such as 5MB or 40Mbit", s)
	}
	return n, nil
}

// printInvitation prints what a new invitation allows, and the command for its guests.
func printInvitation(w io.Writer, i types.Invitation, defaultEnd bool) {
	machines := "any number of machines"
	switch {
	case i.Uses == 1:
		machines = "one machine"
	case i.Uses > 1:
		machines = fmt.Sprintf("%d machines", i.Uses)
	}
	end := cli.Until(i.ExpiresAt, time.Now())
	switch {
	case end == "":
		end = " until it is removed"
	case defaultEnd:
		end += " (the default is a week: see --expires)"
	}
	fmt.Fprintf(w, "Invitation %s lets %s use %s%s.\n", i.Name, machines, strings.Join(i.Networks, ", "), end)
	if len(i.Allow) > 0 {
		fmt.Fprintf(w, "Its guests reach only %s.\n", strings.Join(i.Allow, ", "))
	}
	if len(i.Services) > 0 {
		fmt.Fprintf(w, "Its guests may be instances of %s: add --ephemeral --service %s=PORT to the command below.\n", strings.Join(i.Services, ", "), i.Services[0])
	}
	if len(i.Replace) > 0 {
		fmt.Fprintf(w, "Its guests may replace %s, and read the environment variables.\n", strings.Join(i.Replace, ", "))
	}
	fmt.Fprintf(w, "To join as a guest, run the following command. Keep it secret; it is not shown again.\n\n    ovnd up --join %s\n\n", i.Token)
}

// printReach warns if the advertised address in a token is of no use on other networks.
func printReach(ctx context.Context, w io.Writer, api *ovnd.Client) {
	s, err := api.Status(ctx)
	if err != nil || s.Addresses.Name != "" {
		return
	}
	at := netip.AddrPortFrom(s.Addresses.Advertise, s.Addresses.Control.Port())
	if at.Addr().IsPrivate() || at.Addr().IsLoopback() {
		fmt.Fprintf(w, "The token leads to %s. From other networks, add this machine's public address or name to the command, or create the invitation with --addr. Only TCP port %d has to be open.\n", at.Addr(), at.Port())
	}
}
