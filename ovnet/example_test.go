package ovnet_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"github.com/ovnd/ovnd/ovnet"
)

// A program joins, and fetches a page of the service "web".
func Example() {
	n, err := ovnet.Join(context.Background(), ovnet.Config{Token: os.Getenv("OVND_JOIN_TOKEN")})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()

	resp, err := n.HTTPClient().Get("http://web/")
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	fmt.Println(resp.Status)
	// Output: 200 OK
}

// Tasks and other guests reach this server as "api".
func ExampleNet_Listen() {
	n, err := ovnet.Join(context.Background(), ovnet.Config{Token: os.Getenv("OVND_JOIN_TOKEN")})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()

	l, err := n.Listen("tcp", "api:80")
	if err != nil {
		log.Fatal(err)
	}
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "hello from", r.Host)
	}))

	resp, err := n.HTTPClient().Get("http://api/")
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	io.Copy(os.Stdout, resp.Body)
	// Output: hello from api
}

// The name tasks.SERVICE has the address of each task.
func ExampleNet_Resolver() {
	ctx := context.Background()
	n, err := ovnet.Join(ctx, ovnet.Config{Token: os.Getenv("OVND_JOIN_TOKEN")})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()

	tasks, err := n.Resolver().LookupHost(ctx, "tasks.web")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(len(tasks), "tasks")
	// Output: 3 tasks
}
