package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var login struct {
	once  sync.Once
	token string
}

// secured adds TLS and a login to a configuration if the variable CERTIFICATES names a folder with
// the files ca, cert and key. All callers share the login, because a password is slow to check.
func secured(config clientv3.Config) clientv3.Config {
	folder := os.Getenv("CERTIFICATES")
	if folder == "" {
		return config
	}
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(must(os.ReadFile(filepath.Join(folder, "ca"))))
	own := must(tls.LoadX509KeyPair(filepath.Join(folder, "cert"), filepath.Join(folder, "key")))
	config.TLS = &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{own}}
	login.once.Do(func() { login.token = logIn(must(clientv3.New(config)), filepath.Join(folder, "password")) })
	config.Token = login.token
	return config
}

// logIn returns the token of a user who may use only the callers' keys. The first program on a
// cluster creates that user, saves the password, and enables access control.
func logIn(client *clientv3.Client, file string) string {
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	if _, err := os.Stat(file); err != nil {
		password := rand.Text()
		must(0, os.WriteFile(file, []byte(password), 0o600))
		must(client.RoleAdd(ctx, "app"))
		both := clientv3.PermissionType(clientv3.PermReadWrite)
		must(client.RoleGrantPermission(ctx, "app", "go/", clientv3.GetPrefixRangeEnd("go/"), both))
		for _, name := range []string{"root", "app"} {
			must(client.UserAdd(ctx, name, password))
			must(client.UserGrantRole(ctx, name, name))
		}
		must(client.AuthEnable(ctx))
	}
	return must(client.Authenticate(ctx, "app", string(must(os.ReadFile(file))))).Token
}
