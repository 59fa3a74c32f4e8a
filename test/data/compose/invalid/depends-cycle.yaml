services:
  a: {image: a, depends_on: [b]}
  b: {image: b, links: [a]}
