package docker

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/docker/go-connections/nat"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

// A portFlag adds two forms to Docker's flag for the ports of a service: ADDRESS:PUBLISHED:TARGET, as in stack files, and
// ranges in the long form.
type portFlag struct {
	pflag.Value
	addrs map[string][]string // by the label that stands for them; nil: the flag takes no addresses
	given map[string]bool
}

// extendPorts gives a command's flag for ports these forms. suffix is "-add" for an update.
func (d *dockerCLI) extendPorts(cmd *cobra.Command, suffix string) {
	flag := cmd.Flags().Lookup("publish" + suffix)
	ports := &portFlag{flag.Value, make(map[string][]string), make(map[string]bool)}
	flag.Value = ports
	if remove := cmd.Flags().Lookup("publish-rm"); remove != nil {
		own := remove.Value
		remove.Value = &portFlag{Value: own, given: make(map[string]bool)}
		before(cmd, func(*cobra.Command, []string) error {
			remove.Value = own
			return nil
		})
	}
	before(cmd, func(cmd *cobra.Command, _ []string) (err error) {
		flag.Value = ports.Value // Docker's code asserts its type
		if len(ports.addrs) == 0 {
			return nil
		}
		d.c.Warn([]string{"a port with an address opens only on the node that runs the task, so each node can run only one task of the service"})
		for key, addrs := range ports.addrs {
			err = errors.Join(err, cmd.Flags().Set("container-label"+suffix, key+"="+strings.Join(addrs, ",")))
		}
		return errors.Join(err, cmd.Flags().Set("constraint"+suffix, model.ConstraintHostIP))
	})
}

// Set implements [pflag.Value].
func (f *portFlag) Set(text string) error {
	if strings.Contains(text, "=") {
		return f.setLong(text)
	}
	mappings, err := nat.ParsePortSpec(text)
	if err != nil {
		return f.Value.Set(text)
	}
	// Docker's code shuffles a range, and needs quadratic time for it.
	if hasAddr := mappings[0].Binding.HostIP != ""; hasAddr && f.addrs == nil || !hasAddr && len(mappings) == 1 {
		return f.Value.Set(text)
	}
	for _, m := range mappings {
		published, err := strconv.ParseUint(cmp.Or(m.Binding.HostPort, "0"), 10, 16)
		if err != nil {
			return fmt.Errorf("%s is a range of published ports for one target: choose one", m.Binding.HostPort)
		}
		long := fmt.Sprintf("published=%d,target=%d,protocol=%s", published, m.Port.Int(), m.Port.Proto())
		if addr := net.ParseIP(m.Binding.HostIP); addr != nil && !addr.IsUnspecified() {
			key := label.HostIPKey(uint16(published), m.Port.Proto())
			long, f.addrs[key] = long+",mode=host", append(f.addrs[key], addr.String())
		}
		if f.given[long] { // for another address
			continue
		}
		f.given[long] = true
		if err := f.Value.Set(long); err != nil {
			return err
		}
	}
	return nil
}

func (f *portFlag) setLong(text string) error {
	ports, others := make(map[string]string), ""
	for field := range strings.SplitSeq(text, ",") {
		if key, value, _ := strings.Cut(strings.ToLower(field), "="); key == "published" || key == "target" {
			ports[key] = value
		} else {
			others += "," + field
		}
	}
	if !strings.Contains(ports["target"], "-") {
		return f.Value.Set(text)
	}
	mappings, err := nat.ParsePortSpec(ports["published"] + ":" + ports["target"])
	for _, m := range mappings {
		err = cmp.Or(err, f.Value.Set(fmt.Sprintf("published=%s,target=%d%s", cmp.Or(m.Binding.HostPort, "0"), m.Port.Int(), others)))
	}
	return err
}
