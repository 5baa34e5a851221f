// Writes keys with go-redis. failover.py describes the variables and the output.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func connect() redis.Cmdable {
	addresses := strings.Split(os.Getenv("ADDRESSES"), ",")
	username, password := os.Getenv("REDIS_USER"), os.Getenv("REDIS_PASSWORD")
	var tlsConfig *tls.Config
	if os.Getenv("TLS") != "" {
		tlsConfig = &tls.Config{}
	}
	switch os.Getenv("MODE") {
	case "sentinel":
		return redis.NewFailoverClient(&redis.FailoverOptions{
			MasterName: "mymaster", SentinelAddrs: addresses, TLSConfig: tlsConfig,
			Username: username, Password: password,
			SentinelUsername: username, SentinelPassword: password, MaxRetries: 1,
		})
	case "cluster":
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: addresses, Username: username, Password: password, TLSConfig: tlsConfig,
		})
		go func() {
			for range time.Tick(500 * time.Millisecond) {
				client.ReloadState(context.Background())
			}
		}()
		return client
	}
	return redis.NewClient(&redis.Options{
		Addr: addresses[0], Username: username, Password: password, TLSConfig: tlsConfig,
	})
}

func main() {
	client := connect()
	for number := 0; ; number++ {
		key := fmt.Sprint(os.Getenv("PREFIX"), number)
		if err := client.Set(context.Background(), key, number, 0).Err(); err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ok", number, time.Now().UnixMilli())
		}
		time.Sleep(20 * time.Millisecond)
	}
}
