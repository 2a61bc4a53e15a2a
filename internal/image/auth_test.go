package image

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// tokenServer gives a token for the login of testNetwork.pull and the repository app.
func tokenServer(w http.ResponseWriter, r *http.Request, answer string) {
	if _, password, _ := r.BasicAuth(); password != "secret" || strings.Join(r.URL.Query()["scope"], " ") != "repository:app:pull" {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	fmt.Fprint(w, answer)
}

// TestTokenServers: where a registry may have its token server, and how it may name it.
func TestTokenServers(t *testing.T) {
	img := newTestImage(t)
	const usual = `Bearer realm="https://tokens.test/token"`
	for name, c := range map[string]struct {
		challenges         []string
		answer, refusal    string
		openPing, insecure bool
	}{
		"another port":           {challenges: []string{`Bearer realm="https://10.1.1.1/token",service="gitlab"`}},
		"another private host":   {challenges: []string{`Bearer realm="https://192.168.1.1:8443/token"`}},
		"access_token":           {challenges: []string{usual}, answer: `{"access_token":"t"}`},
		"example scope for ping": {challenges: []string{usual + `,scope="repository:user/image:pull"`}},
		"two headers":            {challenges: []string{`Basic realm="r"`, usual}},
		"two in one header":      {challenges: []string{`Negotiate, Basic realm="r", ` + usual + `, Digest realm="d"`}},
		"no challenge for ping":  {challenges: []string{usual}, openPing: true},
		"insecure registry":      {challenges: []string{`Bearer realm="http://10.1.1.1/token"`}, insecure: true},
		"clear text":             {challenges: []string{`Bearer realm="http://10.1.1.1/token"`}, refusal: "use https"},
		"clear text elsewhere":   {challenges: []string{`Bearer realm="http://10.1.1.2/token"`}, insecure: true, refusal: "has no TLS"},
		"loopback":               {challenges: []string{`Bearer realm="https://127.0.0.1/token"`}, refusal: "refused"},
		"unspecified":            {challenges: []string{`Bearer realm="https://0.0.0.0/token"`}, refusal: "refused"},
		"link-local":             {challenges: []string{`Bearer realm="https://169.254.7.7/token"`}, refusal: "refused"},
	} {
		onNetwork(t, name, false, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path == "/token":
				tokenServer(w, r, cmp.Or(c.answer, `{"token":"t"}`))
			case r.Header.Get("Authorization") == "Bearer t", c.openPing && r.URL.Path == "/v2/":
				img.Config.Handler.ServeHTTP(w, r)
			default:
				challenge(w, c.challenges...)
			}
		}, func(t *testing.T, n *testNetwork) {
			if c.insecure {
				n.registries.Insecure = []string{"10.1.1.1:5050"}
			}
			err := n.pull(t.Context(), "10.1.1.1:5050/app:1")
			if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("error %v, want %q", err, c.refusal)
			}
		})
	}
}

// TestExpiringTokens: each token serves one request.
func TestExpiringTokens(t *testing.T) {
	img := newTestImage(t)
	var used atomic.Int32
	onNetwork(t, "pull", false, func(w http.ResponseWriter, r *http.Request) {
		switch valid := fmt.Sprint("t", used.Load()); {
		case r.URL.Path == "/token":
			tokenServer(w, r, `{"token":"`+valid+`"}`)
		case r.Header.Get("Authorization") == "Bearer "+valid:
			used.Add(1)
			img.Config.Handler.ServeHTTP(w, r)
		default:
			challenge(w, `Bearer realm="https://tokens.test/token",scope="repository:app:pull",error="invalid_token"`)
		}
	}, func(t *testing.T, n *testNetwork) {
		if err := n.pull(t.Context(), testRef); err != nil {
			t.Error(err)
		}
	})
}

// TestRedirects: the servers to which a registry redirects get neither the login nor the registry's token, not even if
// they ask for a token.
func TestRedirects(t *testing.T) {
	img := newTestImage(t)
	next := map[string]string{"registry.test": "registry.test:9000", "registry.test:9000": "10.1.1.1", "10.1.1.1": "10.1.1.2"}
	redirect := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "https://"+next[r.Host]+r.URL.Path, http.StatusTemporaryRedirect)
	})
	basic := func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "secret" {
			challenge(w, `Basic realm="r"`)
		} else {
			redirect(w, r)
		}
	}
	for name, registry := range map[string]http.HandlerFunc{"tokens": withTokens(redirect), "basic": basic} {
		onNetwork(t, name, false, func(w http.ResponseWriter, r *http.Request) {
			switch login := r.Header.Get("Authorization"); {
			case r.Host == "registry.test", r.Host == "tokens.test":
				registry(w, r)
			case r.Host == "10.1.1.2" && login == "Bearer storage":
				img.Config.Handler.ServeHTTP(w, r)
			case login != "":
				http.Error(w, r.Host+" gets "+login, http.StatusBadRequest)
			case r.URL.Path == "/token":
				fmt.Fprint(w, `{"token":"storage"}`)
			case r.Host == "10.1.1.2":
				challenge(w, `Bearer realm="https://storage.test/token"`)
			default:
				redirect(w, r)
			}
		}, func(t *testing.T, n *testNetwork) {
			if err := n.pull(t.Context(), testRef); err != nil {
				t.Error(err)
			}
		})
	}
}
