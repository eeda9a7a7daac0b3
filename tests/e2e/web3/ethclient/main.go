// Reads a whole ledger as Go programs do, with go-ethereum's own ethclient: every block, transaction, receipt and log.
// It prints how many of each there were. Arguments: the server's address, the file of its certificate.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"math/big"
	"net/http"
	"os"

	"github.com/ethereum/go-ethereum"
	"github.com/ethereum/go-ethereum/ethclient"
	"github.com/ethereum/go-ethereum/rpc"
)

func main() {
	log.SetFlags(0)
	certificate, err := os.ReadFile(os.Args[2])
	check("the certificate", err)
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(certificate)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}}
	ctx := context.Background()
	connection, err := rpc.DialOptions(ctx, os.Args[1], rpc.WithHTTPClient(&http.Client{Transport: transport}))
	check("the connection", err)
	client := ethclient.NewClient(connection)

	_, err = client.ChainID(ctx)
	check("the chain", err)
	newest, err := client.BlockNumber(ctx)
	check("the newest block", err)
	transactions, receipts, empty := 0, 0, 0
	for height := uint64(0); height <= newest; height++ {
		where := fmt.Sprintf("block %d", height)
		header, err := client.HeaderByNumber(ctx, new(big.Int).SetUint64(height))
		check(where, err)
		block, err := client.BlockByNumber(ctx, header.Number)
		check(where, err)
		if len(block.Transactions()) == 0 {
			empty++
			continue
		}
		transactions += len(block.Transactions())
		found, err := client.BlockReceipts(ctx, rpc.BlockNumberOrHashWithNumber(rpc.BlockNumber(height)))
		check(where, err)
		for _, each := range found {
			_, pending, err := client.TransactionByHash(ctx, each.TxHash)
			check(where, err)
			receipt, err := client.TransactionReceipt(ctx, each.TxHash)
			check(where, err)
			if pending || receipt.BlockNumber.Uint64() != height {
				log.Fatalf("%s: the receipt of %s says another block", where, each.TxHash)
			}
			receipts++
		}
	}
	logs, err := client.FilterLogs(ctx, ethereum.FilterQuery{})
	check("the logs", err)
	fmt.Println(empty > 0, transactions, receipts, len(logs))
}

func check(what string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", what, err)
	}
}
