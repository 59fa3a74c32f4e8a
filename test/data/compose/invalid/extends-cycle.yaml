services:
  a: {image: a, extends: b}
  b: {image: b, extends: a}
