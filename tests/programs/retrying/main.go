// Sends one POST with HashiCorp's retrying client, and prints the body of its response.
//
// usage: retryablehttp ORIGIN HEADERS_AS_JSON
package main

import (
	"encoding/json"
	"io"
	"log"
	"os"

	"github.com/hashicorp/go-retryablehttp"
)

func main() {
	var headers map[string]string
	check(json.Unmarshal([]byte(os.Args[2]), &headers))
	request, err := retryablehttp.NewRequest("POST", os.Args[1]+"/orders", []byte(`{"item":"tea"}`))
	check(err)
	for name, value := range headers {
		request.Header.Set(name, value)
	}
	response, err := retryablehttp.NewClient().Do(request)
	check(err)
	_, err = io.Copy(os.Stdout, response.Body)
	check(err)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
