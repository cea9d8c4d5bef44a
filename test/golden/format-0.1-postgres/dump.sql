CREATE TABLE public.numbers (
    n integer,
    CONSTRAINT numbers_n_check CHECK ((n > 0))
);
CREATE TABLE public.walrus_position (
    name text NOT NULL,
    "position" text
);
CREATE TABLE public.walrus_set_aside (
    name text NOT NULL,
    entry bigint NOT NULL,
    key bytea,
    data bytea
);
INSERT INTO public.numbers VALUES (1);
INSERT INTO public.numbers VALUES (5);
INSERT INTO public.walrus_position VALUES ('view', '5-1-9eecdb58d0cb012f');
INSERT INTO public.walrus_set_aside VALUES ('view', 6, NULL, NULL);
INSERT INTO public.walrus_set_aside VALUES ('view', 2, NULL, '\x2d32');
INSERT INTO public.walrus_set_aside VALUES ('view', 3, '\xc3a9', '\x2d33');
INSERT INTO public.walrus_set_aside VALUES ('view', 4, NULL, '\x');
ALTER TABLE ONLY public.numbers
    ADD CONSTRAINT numbers_n_key UNIQUE (n);
ALTER TABLE ONLY public.walrus_position
    ADD CONSTRAINT walrus_position_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.walrus_set_aside
    ADD CONSTRAINT walrus_set_aside_pkey PRIMARY KEY (name, entry);
