package observe

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/dataplane/capture"
	"github.com/ovnd/ovnd/internal/model"
)

// NewCaptureCommand returns `capture`.
func NewCaptureCommand(c *cli.CLI) *cobra.Command {
	req := types.CaptureRequest{}
	var file string
	var count int
	cmd := &cobra.Command{
		Use:   "capture [OPTIONS] [TARGET [FILTER...]]",
		Short: "Capture packets of a task, a network or between nodes",
		Long: `Write the packets of TARGET as pcapng, which Wireshark and tcpdump read. TARGET is
a task, a command of "ovnd run", or a network; without it, everything on this node is
captured. On a manager the task may run on any node. Comments name the tasks, and the
reason if a packet was dropped.

FILTER is in tcpdump's syntax: ip, ip6, tcp, udp, sctp, icmp, icmp6, proto, host,
net, port, portrange with src or dst, less, greater, tcp[tcpflags] & tcp-syn != 0,
and, or, not, parentheses.

Encrypted traffic is shown decrypted, also with --underlay. Only --wire shows
what an observer of the network sees. Packets appear as their sender's kernel
hands them over: up to 64 KiB, with checksums left to the network.`,
		Example: `  ovnd capture my-test.1 | wireshark -k -i -
  ovnd capture my_net tcp port 80 | tcpdump -r -
  ovnd capture --drops -c 10 -w drops.pcapng
  ovnd capture --underlay | tshark -r -
  ovnd capture --wire | tcpdump -X -r -`,
		RunE: c.WithAPI(func(ctx context.Context, api *ovnd.Client, args []string) error {
			if len(args) > 0 {
				req.Target, req.Filter = args[0], strings.Join(args[1:], " ")
			}
			if count < 0 {
				return fmt.Errorf("--count %d: it must not be negative", count)
			}
			out := c.Out
			toStdout := file == "" || file == "-"
			if toStdout && cli.OutStream(out).IsTerminal() {
				return errors.New(`a capture is binary data: write it to a file with --write FILE, or pipe it to "tcpdump -r -" or "wireshark -k -i -"`)
			}
			req.Underlay = req.Underlay || req.Wire // a node that lacks Wire is then noticed by its comments
			in, err := api.Capture(ctx, req)
			if err != nil {
				return err
			}
			defer in.Close() //nolint:errcheck // only read
			if file != "" && file != "-" {
				f, err := os.Create(file)
				if err != nil {
					return err
				}
				defer f.Close() // Copy's writes have no buffer
				out = f
			}
			if req.Underlay {
				out = &decryptionNotice{Writer: out, c: c}
			}
			return copyCapture(ctx, c, out, in, count)
		}),
	}
	flags := cmd.Flags()
	flags.StringVarP(&file, "write", "w", "", "File to write instead of the standard output")
	flags.IntVarP(&count, "count", "c", 0, "Stop after this many packets")
	flags.IntVarP(&req.Snaplen, "snapshot-length", "s", 0, "Bytes to capture of each packet (default all)")
	flags.BoolVar(&req.DropsOnly, "drops", false, "Capture only packets that were dropped")
	flags.BoolVar(&req.Underlay, "underlay", false, "Capture the datagrams between nodes, decrypted, with VXLAN headers")
	flags.BoolVar(&req.Wire, "wire", false, "Capture the datagrams between nodes as they are on the wire")
	cmd.MarkFlagsMutuallyExclusive("underlay", "wire")
	return cmd
}

// A decryptionNotice passes the blocks of a capture on, and tells the user of the first packet that was
// encrypted on the wire.
type decryptionNotice struct {
	io.Writer
	c    *cli.CLI
	told bool
}

func (d *decryptionNotice) Write(block []byte) (int, error) {
	if !d.told && isDecrypted(block) {
		d.told = true
		fmt.Fprintf(d.c.Err, "Packets with the comment %q are shown decrypted, as plain VXLAN. Use --wire to see them as they travel.\n", model.CommentSealed)
	}
	return d.Writer.Write(block)
}

// isDecrypted reports whether a block is a packet with model.CommentSealed. The packet's data does not count.
func isDecrypted(block []byte) bool {
	const packetBlock, capturedLenAt, dataAt = 6, 20, 28 // an enhanced packet block of pcapng
	if len(block) < dataAt || binary.LittleEndian.Uint32(block) != packetBlock {
		return false
	}
	optionsAt := min(dataAt+uint64(binary.LittleEndian.Uint32(block[capturedLenAt:])), uint64(len(block)))
	return bytes.Contains(block[optionsAt:], []byte(model.CommentSealed))
}

// copyCapture copies a capture until it ends or the user interrupts it, and prints the
// number of packets.
func copyCapture(ctx context.Context, c *cli.CLI, out io.Writer, in io.Reader, count int) error {
	packets, lost, err := capture.Copy(out, in, count)
	if ctx.Err() != nil {
		err = nil
	}
	fmt.Fprintf(c.Err, "%d packets captured, %d missed because they came too fast\n", packets, lost)
	return err
}
