// Prints a line for each charge, and then outlasts http.TimeoutHandler.
//
// usage: timeout PORT
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"time"
)

func slow(_ http.ResponseWriter, request *http.Request) {
	fmt.Println("charged", request.Header.Get("Idempotency-Key"))
	time.Sleep(3 * time.Second)
}

func main() {
	handler := http.TimeoutHandler(http.HandlerFunc(slow), time.Second, "")
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], handler))
}
