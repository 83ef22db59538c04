// Captures the order in the path, whatever the method is. Order 1 gets 503.
//
// usage: capture PORT
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"path"
)

func capture(response http.ResponseWriter, request *http.Request) {
	order := path.Base(request.URL.Path)
	if order == "1" {
		response.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	fmt.Println("captured", order)
}

func main() {
	http.HandleFunc("/capture/", capture)
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}
