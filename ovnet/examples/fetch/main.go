// Fetch prints a page from a swarm's network. It needs no daemon and no privileges:
//
//	OVND_JOIN_TOKEN=OVNDINV-1-… fetch http://web/
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"github.com/ovnd/ovnd/ovnet"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: OVND_JOIN_TOKEN=… fetch URL")
	}
	if err := fetch(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func fetch(url string) error {
	n, err := ovnet.Join(context.Background(), ovnet.Config{Token: os.Getenv("OVND_JOIN_TOKEN")})
	if err != nil {
		return err
	}
	defer n.Close()
	resp, err := n.HTTPClient().Get(url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, resp.Status)
	}
	_, err = io.Copy(os.Stdout, resp.Body)
	return err
}
