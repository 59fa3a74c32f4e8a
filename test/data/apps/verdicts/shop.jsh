#!/usr/bin/java --source 17
// A healthy JVM service for tests/e2e/traffic/verdicts.rs. Each request computes, so it's many
// times slower until the JIT compiler has seen enough of them. Production JVMs take that long
// because of their size; this one raises the thresholds.

import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.concurrent.Executors;

public class Shop {
    static long round(long seed) {
        for (int i = 0; i < 1000; i++) seed = seed * 6364136223846793005L + (seed >>> 29);
        return seed;
    }

    public static void main(String[] args) throws Exception {
        var server = HttpServer.create(new InetSocketAddress(System.getenv("WARREN_ADDRESS"), 8080), 64);
        server.setExecutor(Executors.newFixedThreadPool(4));
        server.createContext("/", exchange -> {
            long seed = 1;
            for (int i = 0; i < 4000; i++) seed = round(seed);
            exchange.getResponseHeaders().add("etag", Long.toString(seed));
            exchange.sendResponseHeaders(200, -1);
            exchange.close();
        });
        server.start();
    }
}
