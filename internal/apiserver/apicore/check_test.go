package apicore

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
)

func TestValidCheck(t *testing.T) {
	for req, valid := range map[types.CheckRequest]bool{
		{From: "web.1", Host: "tasks.shop_db.", Port: 1, Protocol: "tcp"}:      true,
		{Host: "fd00::1", Port: 1, Protocol: "udp"}:                            true,
		{Host: "fe80::1%eth0", Port: 1, Protocol: "tcp"}:                       false,
		{Host: "", Port: 1, Protocol: "tcp"}:                                   false,
		{Host: "db\x1b", Port: 1, Protocol: "tcp"}:                             false,
		{Host: strings.Repeat("a", 255), Port: 1, Protocol: "tcp"}:             false,
		{From: "web\n", Host: "db", Port: 1, Protocol: "tcp"}:                  false,
		{From: strings.Repeat("a", 256), Host: "db", Port: 1, Protocol: "tcp"}: false,
		{Host: "db", Protocol: "tcp"}:                                          false,
		{Host: "db", Port: 1, Protocol: "sctp"}:                                false,
	} {
		if err := ValidCheck(req); (err == nil) != valid {
			t.Errorf("%+v: error %v", req, err)
		}
	}
}
