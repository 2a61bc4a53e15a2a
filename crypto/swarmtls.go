package crypto

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
)

// TLS returns a configuration for both ends of a connection between nodes: each requires the
// other's certificate of this swarm, and refuses nodes that were removed from it.
func (c Credentials) TLS(removed func(nodeID string) bool) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		Certificates:       []tls.Certificate{{Certificate: c.Chain, PrivateKey: c.Key}},
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // the name of a node is in no certificate: verifyNode does it all
		VerifyConnection:   func(cs tls.ConnectionState) error { return c.verifyNode(cs.PeerCertificates, removed) },
	}
}

// IsManager reports whether a verified certificate of the swarm is a manager's.
func IsManager(cert *x509.Certificate) bool { return hasRole(cert, roleManager) }

// verifyNode accepts certificates of nodes that are in this swarm and were not removed from it.
func (c Credentials) verifyNode(chain []*x509.Certificate, removed func(nodeID string) bool) error {
	if len(chain) == 0 {
		return errors.New("no certificate")
	}
	intermediates := x509.NewCertPool()
	for _, cert := range chain[1:] {
		intermediates.AddCert(cert)
	}
	leaf := chain[0]
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: c.Roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}); err != nil {
		return err
	}
	if len(leaf.Subject.Organization) != 1 || leaf.Subject.Organization[0] != c.ClusterID {
		return errors.New("the certificate belongs to another swarm")
	}
	if removed(leaf.Subject.CommonName) {
		return fmt.Errorf("node %s was removed from the swarm", leaf.Subject.CommonName)
	}
	return nil
}
