//go:build !linux

package clientaddr

import (
	"errors"
	"net/netip"
)

const canBind = false

func bind(int, netip.Addr) error { return errors.ErrUnsupported }
