# A website at https://shop.example, with a certificate that Warren orders and renews. Before you
# apply it, make sure that both hostnames point to your nodes.
name: storefront
image: registry.example/team/storefront:v1
replicas: 3
ports:
  - {name: http, container: 8080}
routes:
  - {host: shop.example, tls: auto}
  - {host: www.shop.example, tls: auto}
health:
  http: {port: 8080, path: /health}
