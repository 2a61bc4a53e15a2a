package crypto

import (
	"crypto/tls"
	"net"
	"testing"
)

func TestTLSAdmitsOnlyMembers(t *testing.T) {
	ca := newTestCA(t)
	removed := func(nodeID string) bool { return nodeID == "removed" }
	for name, c := range map[string]struct {
		client     Credentials
		clusterID  string // of the server
		maxVersion uint16
		admitted   bool
	}{
		"a member":       {ca.credentials(t, "a", roleWorker), testCluster, 0, true},
		"a rotation":     {ca.rotate(t).credentials(t, "a", roleWorker), testCluster, 0, true},
		"TLS 1.2":        {ca.credentials(t, "a", roleWorker), testCluster, tls.VersionTLS12, false},
		"a removed node": {ca.credentials(t, "removed", roleWorker), testCluster, 0, false},
		"another swarm":  {ca.credentials(t, "a", roleWorker), "another", 0, false},
		"another CA":     {newTestCA(t).credentials(t, "a", roleWorker), testCluster, 0, false},
	} {
		server, config := ca.credentials(t, "server", roleManager), c.client.TLS(removed)
		server.ClusterID = c.clusterID
		config.VerifyConnection, config.MinVersion, config.MaxVersion = nil, tls.VersionTLS12, c.maxVersion
		near, far := net.Pipe()
		go tls.Client(near, config).Read(make([]byte, 1))
		err := tls.Server(far, server.TLS(removed)).Handshake()
		near.Close()
		if (err == nil) != c.admitted {
			t.Errorf("%s: %v", name, err)
		}
	}
}
