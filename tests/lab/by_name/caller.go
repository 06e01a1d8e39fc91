// Sends POSTs without retries, and prints the same lines as caller.mjs.
package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"
)

func post(client *http.Client, url string) string {
	response, err := client.Post(url, "text/plain", strings.NewReader("x"))
	if err != nil {
		return "error " + err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "error " + err.Error()
	}
	return fmt.Sprint(response.StatusCode, " ", strings.TrimSpace(string(body)))
}

func main() {
	client := &http.Client{Timeout: 10 * time.Second}
	for number := 0; ; number++ {
		id, began := fmt.Sprint(os.Args[2], "-", number), float64(time.Now().UnixMilli())/1000
		fmt.Printf("%s %.3f %s\n", id, began, post(client, os.Args[1]+"/"+id))
		time.Sleep(30 * time.Millisecond)
	}
}
