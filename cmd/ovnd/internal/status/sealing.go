package status

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// printSessions prints the encryption session with each peer, or why there is none.
func printSessions(w io.Writer, peers []types.PeerState) {
	begun := false
	for _, p := range peers {
		for _, s := range p.Sessions {
			if !begun {
				fmt.Fprintln(w, "\nSESSION WITH\tADDRESS\tNODE ID\tPOLICY\tCIPHER\tEPOCH\tKEYS\tAUTHENTICATED\tOPENED\tSEALED")
				begun = true
			}
			at := p.IP
			if s.IP.IsValid() {
				at = s.IP // the peer has moved since its last gossip
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", cmp.Or(p.Hostname, p.Name), at, s.NodeID, s.Policy, session(s))
		}
	}
}

// session returns the table columns of one session.
func session(s types.Session) string {
	if s.Idle {
		return "idle"
	}
	if !s.Established {
		return "none: " + s.Reason
	}
	return fmt.Sprintf("%s\t%d\t%s old\t%s ago\t%d\t%d", s.Cipher, s.Epoch, cli.Seconds(s.Age), cli.Seconds(s.Authenticated), s.RxPackets, s.TxPackets)
}

// printSealing prints the state of the encryption keys, if this node needs any.
func printSealing(w io.Writer, status types.Status) {
	s := status.Sealing
	encrypted := slices.ContainsFunc(status.Networks, func(n types.NetworkState) bool { return n.Encrypted })
	if s == nil {
		return
	}
	if !encrypted && s.Error == "" && len(s.Revoked) == 0 {
		return
	}
	what := "ready"
	if s.Error != "" {
		what = cli.InOwnName(s.Error)
	}
	epochs := make([]string, 0, len(s.Epochs))
	for _, e := range s.Epochs {
		epochs = append(epochs, strconv.FormatUint(e, 10))
	}
	if len(epochs) > 0 {
		what += fmt.Sprintf(", keys of the epochs %s, first tried %d", strings.Join(epochs, ", "), s.Primary)
	}
	fmt.Fprintf(w, "Sealing:\t%s\n", what)
	if len(s.Revoked) > 0 {
		fmt.Fprintf(w, "Removed nodes:\t%s\n", strings.Join(s.Revoked, ", "))
	}
}
