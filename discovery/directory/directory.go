// Package directory has the released names for what a node knows about its overlay networks. The
// code is in internal/model/directory, below the data plane and discovery, which both use it.
//
//nolint:revive // internal/model/directory describes each name
package directory

import (
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

type (
	Builder              = directory.Builder
	Cipher               = directory.Cipher
	Editor[K Key, V any] = directory.Editor[K, V]
	Endpoint             = directory.Endpoint
	EndpointKind         = directory.EndpointKind
	Features             = directory.Features
	Identity             = directory.Identity
	Key                  = directory.Key
	Map[K Key, V any]    = directory.Map[K, V]
	Options              = directory.Options
	Port                 = directory.Port
	Protocol             = directory.Protocol
	Service              = directory.Service
	Snapshot             = directory.Snapshot
	StaticVTEP           = directory.StaticVTEP
	Store                = directory.Store
	Subnet               = directory.Subnet
	Way                  = directory.Way
)

const (
	OptionMTU         = directory.OptionMTU
	OptionVNIs        = directory.OptionVNIs
	OptionEncrypted   = directory.OptionEncrypted
	OptionReserved    = directory.OptionReserved
	OptionVTEPPrefix  = directory.OptionVTEPPrefix
	LabelWay          = directory.LabelWay
	MaxHostname       = directory.MaxHostname
	OwnFeatures       = directory.OwnFeatures
	FeaturePathProbes = directory.FeaturePathProbes
	FeatureReplace    = directory.FeatureReplace
	Auto              = directory.Auto
	ChaCha20Poly1305  = directory.ChaCha20Poly1305
	AES256GCM         = directory.AES256GCM
	Task              = directory.Task
	LoadBalancer      = directory.LoadBalancer
	TCP               = directory.TCP
	UDP               = directory.UDP
	SCTP              = directory.SCTP
	DefaultWay        = directory.DefaultWay
	Proxied           = directory.Proxied
	Direct            = directory.Direct
)

func CleanHostname(name string) string            { return directory.CleanHostname(name) }
func IsDocker(name string) bool                   { return directory.IsDocker(name) }
func NewBuilder(n int) *Builder                   { return directory.NewBuilder(n) }
func NewName() string                             { return directory.NewName() }
func NewStore() *Store                            { return directory.NewStore() }
func ParseUnicastMAC(s string) (encap.MAC, error) { return directory.ParseUnicastMAC(s) }
func ParseWay(s string) (Way, error)              { return directory.ParseWay(s) }
func StandIns(published uint16) []uint16          { return directory.StandIns(published) }

func MapOf[K Key, V any](entries map[K]V) Map[K, V] { return directory.MapOf(entries) }
func NewEditor[K Key, V any](n int) *Editor[K, V]   { return directory.NewEditor[K, V](n) }

func ParseOptions(driverOpts map[string]string) (Options, error) {
	return directory.ParseOptions(driverOpts)
}

func FindNetwork[N any](list []N, term string, describe func(N) (id, name string)) (n N, found bool, err error) {
	return directory.FindNetwork(list, term, describe)
}

func Services(endpoints Map[netip.Addr, *Endpoint]) (byID Map[string, *Service], byVIP Map[netip.Addr, *Service]) {
	return directory.Services(endpoints)
}
