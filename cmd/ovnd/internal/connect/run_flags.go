package connect

import (
	"encoding/csv"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/ovnd/ovnd/api/types"
)

// The flags of this file take the forms of `docker run`. Docker's own parsers would link its client.

// A networkFlag is --network. It implements [pflag.Value].
type networkFlag []types.AttachNetwork

func (*networkFlag) String() string { return "" }
func (*networkFlag) Type() string   { return "network" }

// Set reads NETWORK, or name=NETWORK,alias=NAME,ip=ADDRESS.
func (f *networkFlag) Set(text string) error {
	if !strings.Contains(text, "=") {
		*f = append(*f, types.AttachNetwork{Target: text})
		return nil
	}
	fields, err := csv.NewReader(strings.NewReader(strings.ToLower(text))).Read()
	if err != nil {
		return err
	}
	var n types.AttachNetwork
	for _, field := range fields {
		if err := setNetworkField(&n, field); err != nil {
			return err
		}
	}
	if n.Target == "" {
		return errors.New("network name/id is not specified")
	}
	*f = append(*f, n)
	return nil
}

func setNetworkField(n *types.AttachNetwork, field string) (err error) {
	key, value, ok := strings.Cut(field, "=")
	switch key, value = strings.TrimSpace(key), strings.TrimSpace(value); {
	case !ok:
		return fmt.Errorf("invalid field %s", field)
	case key == "name":
		n.Target = value
	case key == "alias":
		n.Aliases = append(n.Aliases, value)
	case key == "ip":
		n.IP, err = netip.ParseAddr(value)
	case key == "gw-priority" && value == "0": // Docker's default
	default:
		return errors.New("the fields are name, alias and ip")
	}
	return err
}

// An envFlag is --env. It implements [pflag.Value].
type envFlag []string

func (*envFlag) String() string { return "" }
func (*envFlag) Type() string   { return "list" }

// Set reads NAME=VALUE, or NAME for the caller's value, if there is one.
func (f *envFlag) Set(text string) error {
	name, value, hasValue := strings.Cut(text, "=")
	if name == "" {
		return errors.New("invalid environment variable: " + text)
	}
	if !hasValue {
		value, hasValue = os.LookupEnv(name)
	}
	if hasValue {
		*f = append(*f, name+"="+value)
	}
	return nil
}
