services:
  wordpress:
    image: wordpress:6.8
    restart: always
    depends_on: [db]
    ports: ["8080:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_PASSWORD: example-password
      WORDPRESS_DEBUG: "0"
    volumes:
      - html:/var/www/html
      - ./uploads.ini:/usr/local/etc/php/conf.d/uploads.ini:ro
  db:
    image: mariadb:11.4
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_ROOT_PASSWORD: example-password
    volumes:
      - db:/var/lib/mysql
volumes:
  html:
  db:
